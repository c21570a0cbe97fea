package state

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file keeps the highest version number of each deleted artifact, so that a new artifact with the
// same name continues the numbers.
//
// A bounded table cannot list every name. Each name therefore hashes to a bucket, and a full bucket
// replaces its lowest numbers with one floor for all names that it does not list. A floor makes a new
// name skip a few numbers, but no name ever repeats a number. Buckets start to fill up after about
// 100,000 deleted names.

const (
	deletedArtifactBuckets       = 8192
	maxDeletedArtifactsPerBucket = 32
)

func deletedArtifactsKey(bucket uint32) []byte { return binary.BigEndian.AppendUint32(nil, bucket) }

// hashArtifactName returns the hash that stands for a name, and its bucket. Two names with one hash would
// only share their numbers.
func hashArtifactName(name string) (hash uint64, bucket uint32) {
	sum := sha256.Sum256([]byte(name))
	hash = binary.BigEndian.Uint64(sum[:])
	return hash, uint32(hash % deletedArtifactBuckets)
}

// LastDeletedVersion returns a number that no version of a deleted artifact with the given name has
// exceeded. The result is 0 for an unused name, unless the name's bucket has been full.
func (t *Txn) LastDeletedVersion(name string) uint64 {
	hash, bucket := hashArtifactName(name)
	deleted := t.deletedArtifacts.record(deletedArtifactsKey(bucket))
	for _, d := range deleted.GetArtifacts() {
		if d.NameHash == hash {
			return d.Made
		}
	}
	return deleted.GetFloor()
}

// RecordDeletedArtifact keeps the highest version number of an artifact for LastDeletedVersion.
func (t *Txn) RecordDeletedArtifact(a *pb.Artifact) {
	if a.Made <= t.LastDeletedVersion(a.Name) {
		return
	}
	hash, bucket := hashArtifactName(a.Name)
	key := deletedArtifactsKey(bucket)
	old := t.deletedArtifacts.record(key)
	floor := old.GetFloor()
	listed := slices.Clone(old.GetArtifacts())
	listed = slices.DeleteFunc(listed, func(d *pb.DeletedArtifact) bool { return d.NameHash == hash })
	listed = append(listed, &pb.DeletedArtifact{NameHash: hash, Made: a.Made})
	if len(listed) > maxDeletedArtifactsPerBucket {
		floor = slices.MinFunc(listed, func(x, y *pb.DeletedArtifact) int { return cmp.Compare(x.Made, y.Made) }).Made
		listed = slices.DeleteFunc(listed, func(d *pb.DeletedArtifact) bool { return d.Made == floor })
	}
	t.deletedArtifacts.putRecord(key, &pb.DeletedArtifacts{Bucket: bucket, Artifacts: listed, Floor: floor})
}

func checkDeletedArtifacts(c *invariantChecker) {
	for deleted := range c.s.deletedArtifacts.recordsWithPrefix(nil) {
		if deleted.Bucket >= deletedArtifactBuckets || len(deleted.Artifacts) > maxDeletedArtifactsPerBucket {
			c.fail("bucket %d, with %d deleted artifacts, exceeds the limits", deleted.Bucket, len(deleted.Artifacts))
		}
		for _, d := range deleted.Artifacts {
			if d.Made <= deleted.Floor || d.NameHash%deletedArtifactBuckets != uint64(deleted.Bucket) {
				c.fail("the deleted artifact %x does not belong in bucket %d, or is not above its floor", d.NameHash, deleted.Bucket)
			}
		}
	}
}
