package controller_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// submitJobs submits n jobs in one Raft entry. Their names are name followed by 1, 2 and so on.
func (r *testController) submitJobs(name string, n int, words ...string) {
	commands := make([]*pb.Command, n)
	for i := range commands {
		commands[i] = submitCommand(r.t, append([]string{fmt.Sprint(name, i+1)}, words...))
	}
	r.applyEntry(commands[:n-1]...)
	r.mustApply(commands[n-1])
}

// TestLongBacklogStartsJobsInOrder checks that jobs start in queue order, although a scheduling
// pass sees only the head of a long backlog.
func TestLongBacklogStartsJobsInOrder(t *testing.T) {
	r := newTestController(t)
	r.submitJobs("first", 5000, "gpus=1", "cpu=0")
	for i := range 70 { // With this many backlog buckets, a scheduling pass sees only 64 jobs of each bucket.
		r.submitJobs(fmt.Sprintf("later%dx", i), 1, "gpus=1", "cpu=0", fmt.Sprint("retries=", i+1))
	}
	for _, node := range []string{"n-a", "n-b", "n-c"} {
		r.runCommand("hello " + node + "/1 gpus=50")
	}
	commitUntilIdle(r)
	var started, want []string
	for j := range r.log.State().ActiveJobs() {
		started, want = append(started, j.Id), append(want, fmt.Sprintf("first%d-1", len(want)+1))
	}
	if len(started) != 150 || !slices.Equal(started, want) {
		t.Errorf("started jobs = %v, want the first 150 in order; Explain() of the next job = %v", started, r.loop.Explain(fmt.Sprintf("first%d-1", len(want)+1)))
	}
	if err := r.loop.CheckViewMatchesState(); err != nil {
		t.Errorf("the scheduler view differs from a rebuilt view: %v", err)
	}
}

// TestJobWithDifferentRequestsCanStartBehindLongBacklog checks that a job with different resource
// requests can start behind a long backlog. A job that no pass has seen must report its pending
// reason and position without triggering a pass.
func TestJobWithDifferentRequestsCanStartBehindLongBacklog(t *testing.T) {
	r := newTestController(t)
	r.runCommand("hello n-a/1 gpus=2")
	r.submitJobs("many", 6000, "gpus=2")
	r.runCommand("submit small gpus=0")
	r.runCommand("submit other gpus=1")
	commitUntilIdle(r)
	if s := r.log.State().Job("small-1").State; s != pb.JobState_JOB_STATE_RUNNING {
		t.Errorf("state of a job that fits behind the backlog = %s, want RUNNING", s)
	}
	r.loop.TakePassStats()
	r.runCommand("submit many6001 gpus=2")
	commitUntilIdle(r)
	for id, at := range map[string]int32{"many2-1": 1, "many5000-1": 4999, "other-1": 6000} {
		x := r.loop.Explain(id)
		if x.Position != at || !strings.Contains(x.Reason, "GPU") || at > 1 && !strings.Contains(x.Details[len(x.Details)-1], fmt.Sprint("behind ", at-1)) {
			t.Errorf("Explain(%s) = %v, want position %d, a reason about GPUs and the number of jobs ahead", id, x, at)
		}
	}
	if x := r.loop.Explain("many6001-1"); x.Position < 6000 || !strings.Contains(x.Reason, "GPU") {
		t.Errorf("Explain() of the last job = %v, want a position of at least 6000 and a reason about GPUs", x)
	}
	if _, ran := r.loop.TakePassStats(); ran {
		t.Error("a scheduling pass ran for a job at the end of a long queue, want no pass")
	}
}
