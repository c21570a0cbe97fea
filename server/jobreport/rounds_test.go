package jobreport

import (
	"fmt"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// runFixture is an array whose sites train for round 21. Site N runs on node nN. Node "store" has the only snapshot.
type runFixture struct {
	array *pb.Job
	jobs  []*pb.Job
	nodes []*pb.Node
	store *pb.Node
	run   *pb.SiteRun
	parts []*pb.ArtifactVersion
}

func newRunFixture(sites int32) *runFixture {
	const running = pb.JobState_JOB_STATE_RUNNING
	f := &runFixture{}
	f.array = &pb.Job{Id: "lm-1", State: running, SubmitIndex: 5, Spec: &pb.JobSpec{Name: "lm", Array: &pb.ArraySpec{Count: sites}}}
	f.store = &pb.Node{Id: "store", Name: "store", State: pb.NodeState_NODE_STATE_READY}
	f.run = &pb.SiteRun{
		JobId:       "lm-1",
		Artifact:    taskconventions.RoundsArtifact("lm-1", 5),
		Settings:    &pb.SiteSettings{Parts: 1, StepsPerRound: 50},
		ClosedRound: 20,
		Step:        1000,
		Snapshots:   []*pb.SiteUpload{{Round: 20, FirstVersion: 1}},
	}
	f.parts = []*pb.ArtifactVersion{{Artifact: f.run.Artifact, Version: 1, NodeIds: []string{"store"}}}
	for i := range sites {
		id := state.ChildJobID("lm-1", i)
		job := &pb.Job{Id: id, Parent: "lm-1", ArrayIndex: i, State: running, Epoch: 1, SubmitIndex: 5, Spec: &pb.JobSpec{Name: "lm"}}
		f.jobs = append(f.jobs, job)
		f.nodes = append(f.nodes, &pb.Node{Id: fmt.Sprint("n", i), Name: fmt.Sprint("n", i), State: pb.NodeState_NODE_STATE_READY})
		upload := &pb.SiteUpload{Site: i, FirstVersion: uint64(10 + i), MissingParts: 1}
		f.run.Sites = append(f.run.Sites, &pb.Site{Index: i, JobId: id, Epoch: 1, Awaited: true, MemberRound: 20, Contribution: upload})
	}
	return f
}

// contribute stores the contribution of site 0 on the given nodes.
func (f *runFixture) contribute(nodeIDs ...string) {
	f.run.Sites[0].Contribution.MissingParts = 0
	part := &pb.ArtifactVersion{Artifact: f.run.Artifact, Version: 10, NodeIds: nodeIDs, SitePart: &pb.SitePart{NodeId: "n0"}}
	f.parts = append(f.parts, part)
}

func (f *runFixture) leaveOut(round uint64, reason pb.LeftOutReason) {
	f.run.Sites[0].LeftOutRound = round
	f.run.Sites[0].LeftOutReason = reason
}

func (f *runFixture) restartSites() {
	for _, s := range f.run.Sites {
		s.Epoch = 0
	}
}

func (f *runFixture) build(t *testing.T) *state.State {
	r := state.NewRestorer()
	add := func(record *pb.SnapshotRecord) {
		if err := r.Add(record); err != nil {
			t.Fatal(err)
		}
	}
	add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Node{Node: f.store}})
	add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: f.array}})
	for i, job := range f.jobs {
		job.SubmitOrdinal = f.array.SubmitOrdinal + 1
		if i > 0 {
			job.SubmitOrdinal = f.jobs[i-1].SubmitOrdinal + 1
		}
		task := &pb.Task{Id: state.TaskID(job.Id, 1, 0), JobId: job.Id, Epoch: 1, NodeId: f.nodes[i].Id}
		add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Node{Node: f.nodes[i]}})
		add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: job}})
		add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Attempt{Attempt: &pb.Attempt{JobId: job.Id, Epoch: 1}}})
		add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Task{Task: task}})
	}
	add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Artifact{Artifact: &pb.Artifact{Name: f.run.Artifact}}})
	for _, part := range f.parts {
		add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_ArtifactVersion{ArtifactVersion: part}})
	}
	add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_SiteRun{SiteRun: f.run}})
	return r.Finish(10, 1000)
}

func TestRoundsAreExplained(t *testing.T) {
	const (
		late   = pb.LeftOutReason_LEFT_OUT_REASON_LATE
		silent = pb.NodeState_NODE_STATE_SILENT
	)
	for _, c := range []struct {
		name           string
		change         func(f *runFixture)
		want, unwanted string
	}{
		{"training", func(*runFixture) {}, "round 20: closed at step 1000\nround 21: open; sites 0-63 training\n", "left out"},
		{"only in its site", func(f *runFixture) { f.contribute("n0") }, "site 0 copying its contribution; sites 1-63", "announced"},
		{"copied", func(f *runFixture) { f.contribute("n0", "store") }, "site 0: announced", "copying"},
		{"not awaited", func(f *runFixture) { f.run.Sites[9].Awaited = false }, "training; site 9 catching up\nsite 9: ", "applying"},
		{"not joined", func(f *runFixture) { f.run.Sites = f.run.Sites[:63] }, "site 63: catching up", "starting"},
		{"cut off", func(f *runFixture) { f.nodes[3].State = silent }, "site 3: unreachable", "cannot continue"},
		{"pending", func(f *runFixture) { f.jobs[3].State = pb.JobState_JOB_STATE_PENDING }, "site 3: pending", "site 3: training"},
		{"late", func(f *runFixture) { f.leaveOut(11, late) }, "left out of round 11, because its contribution did not", "finite"},
		{"late long ago", func(f *runFixture) { f.leaveOut(10, late) }, "site 0: training", "left out"},
		{"late after its end", func(f *runFixture) {
			f.leaveOut(20, late)
			f.jobs[0].State = pb.JobState_JOB_STATE_SUCCEEDED
		}, "site 0: finished", "left out"},
		{"sites have the weights", func(f *runFixture) { f.store.State = silent }, "sites 0-63 training", "cannot continue"},
		{"weights are unreachable", func(f *runFixture) {
			f.store.State = silent
			f.restartSites()
		}, "are only on unreachable nodes (store)\nrestart or reconnect", "lost"},
		{"weights are lost", func(f *runFixture) {
			f.parts[0].NodeIds = nil
			f.restartSites()
		}, "are lost, because the nodes that stored them are gone\nrun llmos stop lm-1", "reconnect"},
	} {
		f := newRunFixture(64)
		c.change(f)
		x := &pb.Explanation{}
		ExplainRounds(f.build(t), f.array, 1000, x)
		lines := append([]string{x.Reason, x.Remedy}, x.Rounds.Summary...)
		for _, site := range x.Rounds.Sites {
			lines = append(lines, DescribeSite(site))
		}
		text := strings.Join(lines, "\n")
		if !strings.Contains(text, c.want) || strings.Contains(text, c.unwanted) {
			t.Errorf("%s: the explanation is:\n%s\nwant %q and not %q", c.name, text, c.want, c.unwanted)
		}
	}
}

func TestArchivedJobHasNoRoundsOfLaterJobWithSameID(t *testing.T) {
	f := newRunFixture(1)
	st := f.build(t)
	for _, archived := range []*pb.Job{{Id: "lm-1", SubmitIndex: 2}, {Id: "lm-1_0", Parent: "lm-1", SubmitIndex: 2}} {
		if FindSiteRun(st, archived) != nil {
			t.Errorf("the archived job %s has the rounds of a later job", archived.Id)
		}
	}
}
