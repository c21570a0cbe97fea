package replication

import (
	"slices"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

func TestOldResultsAreCopiedOnlyToNodesWithSpace(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(3)
	setSpare := func(id string, bytes int64) {
		c.changeNode(id, func(n *pb.Node) { n.LocalData = &pb.LocalData{SpareDiskBytes: bytes} })
	}
	setSpare(nodes[1], 99)
	setSpare(nodes[2], 99)
	job := &pb.Job{Id: "old", SubmitIndex: 1, State: pb.JobState_JOB_STATE_PENDING, Spec: &pb.JobSpec{Name: "old"}}
	part := &pb.Checkpoint{JobId: job.Id, Epoch: 1, Step: 1, WorldSize: 1, ManifestSha256: digestOf(1), SizeBytes: 100, NodeIds: nodes[:1]}
	files := &pb.ArtifactVersion{Artifact: state.WrittenFilesArtifact(job, 0), Version: 1, JobId: job.Id, SizeBytes: 100}
	files.NodeIds = nodes[:1]
	c.edit(func(x *state.Txn) {
		c.check(x.PutJob(state.CopyJob(job)))
		job.State = pb.JobState_JOB_STATE_CANCELLED
		job.FinishedMs = 1
		c.check(x.PutJob(job))
		x.PutCheckpoint(part)
		x.PutArtifact(&pb.Artifact{Name: files.Artifact, Newest: 1})
		x.PutArtifactVersion(files)
	})
	keys := []stored.Key{stored.PartKey(part), stored.VersionKey(files)}
	expect := func(when string, want ...string) {
		t.Helper()
		c.advance(time.Second)
		c.planner.Plan(c.now)
		for _, key := range keys {
			if got := c.planner.nodes.fetchers[key]; !slices.Equal(got, want) {
				t.Errorf("%s, the nodes %v fetch %v, want %v", when, got, key, want)
			}
		}
	}
	expect("without space")
	setSpare(nodes[2], 100)
	expect("with space", nodes[2])
	setSpare(nodes[2], 1)
	c.planner.invalidateAll()
	expect("during the fetch", nodes[2])
	c.planner.SetMoves(map[stored.Key]string{keys[0]: nodes[1], keys[1]: nodes[1]})
	expect("during a move", nodes[1])
}
