package controller_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// submitMany submits n jobs in one Raft entry. Their names are name followed by 1, 2 and so on.
func (r *rig) submitMany(name string, n int, words ...string) {
	commands := make([]*pb.Command, n)
	for i := range commands {
		commands[i] = submit(r.t, append([]string{fmt.Sprint(name, i+1)}, words...))
	}
	r.entry(commands[:n-1]...)
	r.apply(commands[n-1])
}

// TestLongBacklogStartsJobsInOrder checks that jobs start in queue order, although a scheduling
// pass sees only the head of a long backlog.
func TestLongBacklogStartsJobsInOrder(t *testing.T) {
	r := newRig(t)
	r.submitMany("first", 5000, "gpus=1", "cpu=0")
	for i := range 70 { // With this many backlog buckets, a scheduling pass sees only 64 jobs of each bucket.
		r.submitMany(fmt.Sprintf("later%dx", i), 1, "gpus=1", "cpu=0", fmt.Sprint("retries=", i+1))
	}
	for _, node := range []string{"n-a", "n-b", "n-c"} {
		r.do("hello " + node + "/1 gpus=50")
	}
	quiet(r)
	var started, want []string
	for j := range r.log.State().ActiveJobs() {
		started, want = append(started, j.Id), append(want, fmt.Sprintf("first%d-1", len(want)+1))
	}
	if len(started) != 150 || !slices.Equal(started, want) {
		t.Errorf("these have started: %v; the next says %v", started, r.loop.Explain(fmt.Sprintf("first%d-1", len(want)+1)))
	}
	if err := r.loop.CheckSweep(); err != nil {
		t.Error(err)
	}
}

// TestJobWithDifferentRequestsCanStartBehindLongBacklog checks that a job with different resource requests
// can start behind a long backlog. A job that no pass has seen must report its pending reason and
// position without triggering a pass.
func TestJobWithDifferentRequestsCanStartBehindLongBacklog(t *testing.T) {
	r := newRig(t)
	r.do("hello n-a/1 gpus=2")
	r.submitMany("many", 6000, "gpus=2")
	r.do("submit small gpus=0")
	r.do("submit other gpus=1")
	quiet(r)
	if s := r.log.State().Job("small-1").State; s != pb.JobState_JOB_STATE_RUNNING {
		t.Errorf("a job that has room is %s", s)
	}
	r.loop.TakePassStats()
	r.do("submit many6001 gpus=2")
	quiet(r)
	for id, at := range map[string]int32{"many2-1": 1, "many5000-1": 4999, "other-1": 6000} {
		x := r.loop.Explain(id)
		if x.Position != at || !strings.Contains(x.Reason, "GPU") || at > 1 && !strings.Contains(x.Details[len(x.Details)-1], fmt.Sprint("behind ", at-1)) {
			t.Errorf("%s is at %d, and says %v", id, at, x)
		}
	}
	if x := r.loop.Explain("many6001-1"); x.Position < 6000 || !strings.Contains(x.Reason, "GPU") {
		t.Errorf("the last job says %v", x)
	}
	if _, ran := r.loop.TakePassStats(); ran {
		t.Error("a pass ran for a job at the end of a long queue")
	}
}
