package replication

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestRestoredClusterAcceptsOnlyProvenContent(t *testing.T) {
	x := state.Begin(state.New(), 1, 1)
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 7, Generation: 2})
	x.PutJob(&pb.Job{Id: "train-1", Spec: &pb.JobSpec{Name: "train"}, SubmitIndex: 1, State: pb.JobState_JOB_STATE_PENDING})
	known := &pb.Checkpoint{JobId: "train-1", Epoch: 1, Step: 5, WorldSize: 1, ManifestSha256: []byte{5}}
	x.PutCheckpoint(known)
	st := x.Commit()
	prover := NewProver([]byte("key"))

	saved := &pb.Checkpoint{JobId: "train-1", Epoch: 2, Step: 9, ManifestSha256: []byte{1}, Tree: &pb.CheckpointTree{}}
	version := &pb.Checkpoint{Artifact: "model", Epoch: 3, ManifestSha256: []byte{2}, Provenance: &pb.ArtifactProvenance{Generation: 1, Queue: "red"}}
	taskProof := prover.TaskProof("train-1", 2, 0, "n-saver")
	copyProof, versionProof := prover.contentProof(saved), prover.contentProof(version)
	for _, test := range []struct {
		name, node string
		content    *pb.Checkpoint
		proof      []byte
		change     func(*pb.Checkpoint)
		accepted   bool
	}{
		{"recorded checkpoint", "n-other", known, nil, nil, true},
		{"no proof", "n-saver", saved, nil, nil, false},
		{"any save of the node's task", "n-saver", saved, taskProof, func(k *pb.Checkpoint) { k.Step++ }, true},
		{"another node's task", "n-other", saved, taskProof, nil, false},
		{"another rank", "n-saver", saved, taskProof, func(k *pb.Checkpoint) { k.Rank++ }, false},
		{"another job", "n-saver", saved, taskProof, func(k *pb.Checkpoint) { k.JobId = "victim-2" }, false},
		{"listed copy", "n-other", saved, copyProof, nil, true},
		{"copy with other content", "n-other", saved, copyProof, func(k *pb.Checkpoint) { k.ManifestSha256 = []byte{9} }, false},
		{"copy with a later step", "n-other", saved, copyProof, func(k *pb.Checkpoint) { k.Step++ }, false},
		{"another proof key", "n-other", saved, NewProver([]byte("other")).contentProof(saved), nil, false},
		{"listed version", "n-other", version, versionProof, nil, true},
		{"version in another queue", "n-other", version, versionProof, func(k *pb.Checkpoint) { k.Provenance.Queue = "blue" }, false},
		{"version with another name", "n-other", version, versionProof, func(k *pb.Checkpoint) { k.Artifact = "blue/model" }, false},
		{"version that this generation removed", "n-other", version, nil, func(k *pb.Checkpoint) { k.Provenance.Generation = 2 }, true},
	} {
		k := proto.CloneOf(test.content)
		k.Proof = test.proof
		if test.change != nil {
			test.change(k)
		}
		accepted, unproven := prover.CheckProofs(st, test.node, []*pb.CheckpointReport{{Checkpoint: k}})
		if len(accepted)+len(unproven) != 1 || (len(accepted) == 1) != test.accepted {
			t.Errorf("%s: CheckProofs() = %v, %v; want accepted = %t", test.name, accepted, unproven, test.accepted)
		} else if test.accepted && accepted[0].Checkpoint.Proof != nil {
			t.Errorf("%s: the accepted report keeps its proof, which would enter the Raft log", test.name)
		}
	}
}
