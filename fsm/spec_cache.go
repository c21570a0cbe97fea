package fsm

import (
	"crypto/sha256"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// Limits of specCache.
const (
	specCacheSize      = 512      // specs per generation; the cache holds two generations
	maxCachedSpecBytes = 16 << 10 // larger specs are not cached
)

// specCache interns recently stored job specs, so that identical jobs share one immutable spec. A
// long queue consists mostly of identical jobs. The cache affects only memory use, never the
// contents of the state. The zero value is an empty cache. A specCache is not safe for concurrent
// use.
type specCache struct {
	recent, older                    map[[32]byte]*pb.JobSpec
	lastUser, lastReason, lastParent string // strings of the most recently decoded job
}

// intern returns the cached spec with the given hash, or caches and returns spec. hash and size
// describe the spec's encoding.
func (c *specCache) intern(spec *pb.JobSpec, hash [32]byte, size int) *pb.JobSpec {
	if size > maxCachedSpecBytes {
		return spec
	}
	if stored := c.recent[hash]; stored != nil {
		return stored
	}
	if stored := c.older[hash]; stored != nil {
		spec = stored
	}
	if c.recent == nil || len(c.recent) >= specCacheSize {
		c.recent, c.older = make(map[[32]byte]*pb.JobSpec, specCacheSize), c.recent
	}
	c.recent[hash] = spec
	return spec
}

// Protobuf field numbers of SnapshotRecord.job and Job.spec, which never change.
const (
	jobFieldNumber  = 2
	specFieldNumber = 2
)

// decodeRecord decodes a snapshot record. For a job record, decodeRecord reuses a cached spec
// instead of decoding the spec again, and shares equal strings with the previous job.
func (c *specCache) decodeRecord(record []byte) (*pb.SnapshotRecord, error) {
	head, fields, tail := splitProtoField(record, jobFieldNumber)
	before, text, after := splitProtoField(fields, specFieldNumber)
	if len(head)+len(tail) > 0 || text == nil {
		rec := &pb.SnapshotRecord{}
		return rec, proto.Unmarshal(record, rec)
	}
	job, merge := &pb.Job{}, proto.UnmarshalOptions{Merge: true}
	if err := merge.Unmarshal(before, job); err != nil {
		return nil, err
	}
	if err := merge.Unmarshal(after, job); err != nil {
		return nil, err
	}
	var err error
	if job.Spec, err = c.decodeSpec(text); err != nil {
		return nil, err
	}
	internString(&job.User, &c.lastUser)
	internString(&job.Reason, &c.lastReason)
	internString(&job.Parent, &c.lastParent)
	return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: job}}, nil
}

func (c *specCache) decodeSpec(text []byte) (*pb.JobSpec, error) {
	hash := sha256.Sum256(text)
	if stored := c.recent[hash]; stored != nil {
		return stored, nil
	}
	spec := &pb.JobSpec{}
	if err := proto.Unmarshal(text, spec); err != nil {
		return nil, err
	}
	return c.intern(spec, hash, len(text)), nil
}

// splitProtoField returns the value of a length-delimited field in an encoded message, and the
// bytes before and after that field. The value is nil unless the message is well formed and
// contains the field exactly once.
func splitProtoField(message []byte, field protowire.Number) (before, value, after []byte) {
	for at := 0; at < len(message); {
		number, kind, size := protowire.ConsumeField(message[at:])
		if size < 0 || number == field && (kind != protowire.BytesType || value != nil) {
			return message, nil, nil
		}
		if number == field {
			_, _, tag := protowire.ConsumeTag(message[at:])
			value, _ = protowire.ConsumeBytes(message[at+tag:])
			before, after = message[:at], message[at+size:]
		}
		at += size
	}
	return before, value, after
}

// internString makes *text share memory with *last if the strings are equal, and otherwise saves
// *text in *last.
func internString(text, last *string) {
	if *text != *last {
		*last = *text
	}
	*text = *last
}
