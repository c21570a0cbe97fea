package state

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestUnusedArtifactNamesStartAtOneAfterManyDeletions(t *testing.T) {
	txn := Begin(New(), 1, 1)
	for i := range 100_000 {
		name := fmt.Sprint("sweep-", i)
		if last := txn.LastDeletedVersion(name); last != 0 {
			t.Fatalf("LastDeletedVersion(%s) = %d for an unused name, want 0", name, last)
		}
		txn.RecordDeletedArtifact(&pb.Artifact{Name: name, Made: 1})
	}
}

func TestFullBucketOfDeletedArtifactsRepeatsNoNumber(t *testing.T) {
	var names []string
	for i := 0; len(names) < 3*maxDeletedArtifactsPerBucket; i++ {
		name := fmt.Sprint("model-", i)
		if _, bucket := hashArtifactName(name); bucket == 0 {
			names = append(names, name)
		}
	}
	txn := Begin(New(), 1, 1)
	made := map[string]uint64{names[0]: 5000}
	txn.RecordDeletedArtifact(&pb.Artifact{Name: names[0], Made: 5000})
	for _, name := range names {
		made[name] = txn.LastDeletedVersion(name) + 1
		txn.RecordDeletedArtifact(&pb.Artifact{Name: name, Made: made[name]})
	}
	for _, name := range names {
		if last := txn.LastDeletedVersion(name); last < made[name] {
			t.Errorf("LastDeletedVersion(%s) = %d, want at least %d", name, last, made[name])
		}
	}
	bucket := txn.deletedArtifacts.record(deletedArtifactsKey(0))
	if len(bucket.Artifacts) > maxDeletedArtifactsPerBucket {
		t.Errorf("the bucket lists %d names, want at most %d", len(bucket.Artifacts), maxDeletedArtifactsPerBucket)
	}
	if bucket.Floor != 2 {
		t.Errorf("the floor is %d after two overflows, want 2, regardless of the name with many versions", bucket.Floor)
	}
}
