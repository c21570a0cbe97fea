package archive

import (
	"fmt"
	"sync"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	targetBlockBytes     = 64 << 10  // uncompressed size that closes a block; reading one job decompresses a block
	maxRecordsBytes      = 8 << 20   // limit on one job's attempts, tasks and events; see boundedRecords
	maxDecodedBlockBytes = 256 << 20 // limits the memory that a corrupt block can use
	zstdWindowBytes      = 128 << 10 // small, because server memory matters more than compression ratio
)

var zstdEncoder = sync.OnceValue(func() *zstd.Encoder {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(zstdWindowBytes), zstd.WithLowerEncoderMem(true))
	if err != nil {
		panic(fmt.Sprintf("archive: invalid zstd options: %v", err))
	}
	return e
})

var zstdDecoder = sync.OnceValue(func() *zstd.Decoder {
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(2), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxMemory(maxDecodedBlockBytes))
	if err != nil {
		panic(fmt.Sprintf("archive: invalid zstd options: %v", err))
	}
	return d
})

// deterministicMarshal produces the same bytes for equal messages, so block boundaries are the same
// on every server.
var deterministicMarshal = proto.MarshalOptions{Deterministic: true}

// blockBuilder collects jobs into a block.
type blockBuilder struct {
	block          pb.ArchiveBlock
	specs          map[*pb.JobSpec]uint32 // index in block.Specs by pointer; the jobs of an array share a spec
	specsByContent map[string]uint32      // index by content; equal specs loaded from a snapshot have distinct pointers
	rawBytes       int
	runs           []jobRun
}

// addJob appends a job to the block.
func (b *blockBuilder) addJob(e *state.ArchivedJob) error {
	if e.Deleted {
		b.block.DeletedJobIds = append(b.block.DeletedJobIds, e.Job.Id)
		b.rawBytes += len(e.Job.Id)
		return nil
	}
	spec, err := b.internSpec(e.Job)
	if err != nil {
		return err
	}
	records, err := deterministicMarshal.Marshal(boundedRecords(e))
	if err != nil {
		return fmt.Errorf("cannot encode the records of job %s: %w", e.Job.Id, err)
	}
	withoutSpec := state.CopyJob(e.Job)
	withoutSpec.Spec = nil
	text, err := deterministicMarshal.Marshal(&pb.ArchivedJob{Job: withoutSpec, Spec: spec, Records: records, Gathered: e.Gathered})
	if err != nil {
		return fmt.Errorf("cannot encode job %s: %w", e.Job.Id, err)
	}
	b.runs = appendToRuns(b.runs, e, len(b.block.Jobs))
	b.block.Jobs, b.rawBytes = append(b.block.Jobs, text), b.rawBytes+len(text)
	return nil
}

// internSpec returns the index of the job's spec in the block, adding the spec if necessary.
func (b *blockBuilder) internSpec(job *pb.Job) (uint32, error) {
	if at, known := b.specs[job.Spec]; known {
		return at, nil
	}
	text, err := deterministicMarshal.Marshal(job.GetSpec())
	if err != nil {
		return 0, fmt.Errorf("cannot encode the spec of job %s: %w", job.Id, err)
	}
	if b.specs == nil {
		b.specs, b.specsByContent = map[*pb.JobSpec]uint32{}, map[string]uint32{}
	}
	at, known := b.specsByContent[string(text)]
	if !known {
		at = uint32(len(b.block.Specs))
		b.specsByContent[string(text)] = at
		b.block.Specs, b.rawBytes = append(b.block.Specs, text), b.rawBytes+len(text)
	}
	b.specs[job.Spec] = at
	return at, nil
}

// boundedRecords returns a job's attempts, tasks and events. If the records exceed maxRecordsBytes,
// the tasks of the oldest attempts are dropped.
func boundedRecords(e *state.ArchivedJob) *pb.ArchivedRecords {
	r := &pb.ArchivedRecords{Attempts: e.Attempts, Tasks: e.Tasks, Events: e.Events}
	for proto.Size(r) > maxRecordsBytes && len(r.Tasks) > 0 {
		oldest, n := r.Tasks[0].Epoch, 0
		for n < len(r.Tasks) && r.Tasks[n].Epoch == oldest {
			n++
		}
		r.Tasks = r.Tasks[n:]
	}
	return r
}

// compress returns the block in its stored form.
func (b *blockBuilder) compress() ([]byte, error) {
	raw, err := deterministicMarshal.Marshal(&b.block)
	if err != nil {
		return nil, fmt.Errorf("cannot encode a job archive block: %w", err)
	}
	return zstdEncoder().EncodeAll(raw, nil), nil
}

// decodedBlock is a decompressed block with a cache of decoded specs.
type decodedBlock struct {
	pb.ArchiveBlock
	specs map[uint32]*pb.JobSpec
}

func decodeBlock(data []byte) (*decodedBlock, error) {
	raw, err := zstdDecoder().DecodeAll(data, nil)
	if err != nil {
		return nil, fmt.Errorf("cannot decompress a job archive block: %w", err)
	}
	b := &decodedBlock{specs: map[uint32]*pb.JobSpec{}}
	if err := proto.Unmarshal(raw, &b.ArchiveBlock); err != nil {
		return nil, fmt.Errorf("cannot decode a job archive block: %w", err)
	}
	return b, nil
}

// jobAt decodes the job at the given index in the block. Attempts, tasks and events are decoded
// only if withRecords is true.
func (b *decodedBlock) jobAt(at int, withRecords bool) (*state.ArchivedJob, error) {
	if at < 0 || at >= len(b.Jobs) {
		return nil, damagef("the block contains %d jobs, so job index %d is out of range", len(b.Jobs), at)
	}
	var j pb.ArchivedJob
	if err := proto.Unmarshal(b.Jobs[at], &j); err != nil {
		return nil, fmt.Errorf("cannot decode an archived job: %w", err)
	}
	spec := b.specs[j.Spec]
	if spec == nil {
		if int(j.Spec) >= len(b.Specs) || j.Job == nil {
			return nil, fmt.Errorf("an archived job record has no job spec")
		}
		spec = &pb.JobSpec{}
		if err := proto.Unmarshal(b.Specs[j.Spec], spec); err != nil {
			return nil, fmt.Errorf("cannot decode the spec of job %s: %w", j.Job.Id, err)
		}
		b.specs[j.Spec] = spec
	}
	j.Job.Spec = spec
	e := &state.ArchivedJob{Job: j.Job, Gathered: j.Gathered}
	if withRecords {
		var r pb.ArchivedRecords
		if err := proto.Unmarshal(j.Records, &r); err != nil {
			return nil, fmt.Errorf("cannot decode the records of job %s: %w", j.Job.Id, err)
		}
		e.Attempts, e.Tasks, e.Events = r.Attempts, r.Tasks, r.Events
	}
	return e, nil
}

// blockSummary holds the data about a block that the indexes and the header need.
type blockSummary struct {
	runs     []jobRun // runs to index
	rawBytes int      // bytes before compression
	jobs     int
	newestMS int64    // latest finish time of a job in the block
	deleted  []string // IDs of the jobs that users deleted
}

func (b *decodedBlock) summarize() (l blockSummary, err error) {
	for _, spec := range b.Specs {
		l.rawBytes += len(spec)
	}
	for at := range b.Jobs {
		e, err := b.jobAt(at, false)
		if err != nil {
			return l, err
		}
		l.runs = appendToRuns(l.runs, e, at)
		l.rawBytes += len(b.Jobs[at])
		l.jobs++
		l.newestMS = max(l.newestMS, e.Job.FinishedMs)
	}
	l.deleted = b.DeletedJobIds
	for _, id := range l.deleted {
		l.rawBytes += len(id)
	}
	return l, nil
}
