package jobreport

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// end gives the array and all its indices a final state.
func (f *runFixture) end(final pb.JobState) {
	f.array.State = final
	for _, job := range f.jobs {
		job.State = final
	}
}

// closeRound adds round 21 with a contribution of site 0 that the given nodes store.
func (f *runFixture) closeRound(nodeIDs ...string) {
	f.run.ClosedRound = 21
	f.run.Rounds = []*pb.ClosedRound{{Number: 21, Contributions: []*pb.SiteUpload{{FirstVersion: 5}}}}
	part := &pb.ArtifactVersion{Artifact: f.run.Artifact, Version: 5, NodeIds: nodeIDs, SitePart: &pb.SitePart{NodeId: "n0"}}
	f.parts = append(f.parts, part)
}

func TestEndedRunRecommendsContinue(t *testing.T) {
	const resume = "to continue from round 20, run: llmos run --continue lm-1"
	for _, c := range []struct {
		name         string
		change       func(f *runFixture)
		array, index string // the ends of the remedies
	}{
		{"failed", func(*runFixture) {}, resume, resume},
		{"stopped", func(f *runFixture) { f.end(pb.JobState_JOB_STATE_CANCELLED) }, resume, resume},
		{"succeeded", func(f *runFixture) { f.end(pb.JobState_JOB_STATE_SUCCEEDED) }, "", ""},
		{"time limit", func(f *runFixture) {
			f.jobs[0].EndReason = &pb.EndReason{Kind: pb.EndKind_END_KIND_TIME_LIMIT}
		}, resume, "--continue lm-1; to change the time limit, add --time-limit DURATION"},
		{"no snapshot", func(f *runFixture) { f.run.Snapshots = nil }, "llmos run --again lm-1", ""},
		{"lost", func(f *runFixture) { f.parts[0].NodeIds = nil }, "from a checkpoint", "from a checkpoint"},
		{"unreachable", func(f *runFixture) {
			f.store.State = pb.NodeState_NODE_STATE_SILENT
		}, "(store), and then run: llmos run --continue lm-1", "(store), and then run: llmos run --continue lm-1"},
		{"other site runs", func(f *runFixture) {
			f.array.State = pb.JobState_JOB_STATE_RUNNING
			f.jobs[1].State = pb.JobState_JOB_STATE_RUNNING
		}, "", "(now round 20), run llmos stop lm-1, and then run: llmos run --continue lm-1"},
	} {
		f := newRunFixture(2)
		f.end(pb.JobState_JOB_STATE_FAILED)
		c.change(f)
		st := f.build(t)
		check := func(job *pb.Job, x *pb.Explanation, want string) {
			ExplainRounds(st, job, 1000, x)
			if !strings.HasSuffix(x.Remedy, want) || want == "" && x.Remedy != "" {
				t.Errorf("%s: the remedy of %s is %q, want the end %q", c.name, job.Id, x.Remedy, want)
			}
		}
		ofArray := &pb.Explanation{}
		ExplainArray(st, f.array, st.Children(f.array.Id), nil, ofArray)
		check(f.array, ofArray, c.array)
		ofIndex := &pb.Explanation{}
		ExplainJobState(st, f.jobs[0], "", ofIndex)
		check(f.jobs[0], ofIndex, c.index)
	}
}

func TestRunWarnings(t *testing.T) {
	const succeeded = pb.JobState_JOB_STATE_SUCCEEDED
	resume := &pb.ResumeSpec{Job: "lm-0"}
	for _, c := range []struct {
		name   string
		change func(f *runFixture)
		want   string // a part of the only warning; empty if there is none
	}{
		{"healthy", func(f *runFixture) { f.closeRound("n0", "store") }, ""},
		{"low parallel", func(f *runFixture) { f.array.Spec.Array.Parallel = 2 }, "parallel is 2, but the run has 3 sites"},
		{"enough parallel", func(f *runFixture) { f.array.Spec.Array.Parallel = 3 }, ""},
		{"site is still starting", func(f *runFixture) { f.run.Sites = f.run.Sites[:1] }, ""},
		{"sites never contribute", func(f *runFixture) {
			f.end(succeeded)
			f.run.Sites = f.run.Sites[:2]
			f.run.Sites[1].MemberRound = 0
		}, "sites 1-2 finished without contributing to a round of lm-1"},
		{"site is archived", func(f *runFixture) {
			f.jobs = f.jobs[:2]
			f.run.Sites = f.run.Sites[:2]
		}, "site 2 finished without"},
		{"failure before the first round", func(f *runFixture) {
			f.end(pb.JobState_JOB_STATE_FAILED)
			f.run.ClosedRound = 0
			f.run.Sites = nil
		}, ""},
		{"continued run has nothing to train", func(f *runFixture) {
			f.end(succeeded)
			f.array.Spec.Resume = resume
			f.run.Sites = nil
		}, ""},
		{"continued run lacks a site", func(f *runFixture) {
			f.end(succeeded)
			f.array.Spec.Resume = resume
			f.run.Sites = f.run.Sites[:2]
		}, "site 2 finished without"},
		{"round has no copy", func(f *runFixture) { f.closeRound("n0") }, "round 21 has data from site 0 without a copy outside the site"},
		{"copy is in the site", func(f *runFixture) {
			f.closeRound("n0", "n1")
			f.nodes[1].Labels = map[string]string{"zone": "a"}
			f.parts[1].SitePart = &pb.SitePart{NodeId: "n0", Label: "zone", LabelValue: "a"}
		}, "check the disk space and the network of nodes n2"},
		{"disk is full", func(f *runFixture) {
			f.closeRound("n0")
			f.store.Unfit = "the disk is full"
		}, "lose the shared weights; free disk space on node store, or add a node"},
		{"snapshot has no copy", func(f *runFixture) {
			f.parts[0].SitePart = &pb.SitePart{NodeId: "store"}
		}, "the snapshot of round 20 has data from site 0 without a copy"},
		{"finished run needs no copy", func(f *runFixture) {
			f.closeRound("n0")
			f.end(succeeded)
		}, ""},
	} {
		f := newRunFixture(3)
		c.change(f)
		x := &pb.Explanation{}
		ExplainRounds(f.build(t), f.array, 1000, x)
		wantCount := min(len(c.want), 1)
		if len(x.Warnings) != wantCount || wantCount == 1 && !strings.Contains(x.Warnings[0], c.want) {
			t.Errorf("%s: the warnings are %q, want %d with %q", c.name, x.Warnings, wantCount, c.want)
		}
	}
}
