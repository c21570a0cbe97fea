package controller

import (
	"fmt"
	"reflect"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// CheckViewMatchesState returns an error if the incrementally updated scheduler view differs from a
// view that is built from scratch from the newest state.
func (c *Controller) CheckViewMatchesState() error {
	c.syncView()
	fresh := newSchedulerView()
	fresh.liveSessions = c.view.liveSessions
	fresh.syncFromState(c.st)
	for _, list := range []struct {
		name      string
		got, want []*jobEntry
	}{{"unfinished", c.view.unfinished, fresh.unfinished}, {"pending", c.view.pending, fresh.pending},
		{"running", c.view.running, fresh.running}, {"elastic", c.view.elastic, fresh.elastic}, {"timed", c.view.withTimers, fresh.withTimers}} {
		if got, want := flattenJobEntries(list.got), flattenJobEntries(list.want); !reflect.DeepEqual(got, want) {
			return fmt.Errorf("the view's %s jobs = %v, want %v", list.name, got, want)
		}
	}
	for _, e := range c.view.running {
		got := c.runningAttemptAt(e, c.wallClockMS()).Slots
		want := toSchedulerRunning(c.st, e.job, e.attempt).Slots
		if !reflect.DeepEqual(got, want) {
			return fmt.Errorf("the view has the slots %+v for job %s, want %+v", got, e.job.Id, want)
		}
	}
	if got, want := c.view.backlog.sortedJobs(), fresh.backlog.sortedJobs(); !slices.Equal(got, want) || c.view.backlog.size() != len(want) {
		return fmt.Errorf("the backlog has %v, want %v", got, want)
	}
	got, want := c.view.nodeSnapshot(), fresh.nodeSnapshot()
	if len(got) != len(want) || len(c.view.nodeByID) != len(want) {
		return fmt.Errorf("the view has %d nodes, want %d", len(got), len(want))
	}
	for i := range got {
		curr, prev := got[i], want[i]
		curr.Version, prev.Version = 0, 0
		if !reflect.DeepEqual(curr, prev) {
			return fmt.Errorf("the view has the node %+v, want %+v", curr, prev)
		}
	}
	return nil
}

func flattenJobEntries(entries []*jobEntry) (jobs []any) {
	for _, e := range entries {
		jobs = append(jobs, e.job, e.attempt, e.value)
	}
	return jobs
}

// PlanJob runs a dry-run scheduling pass in which user submits a job with the given spec after all
// existing jobs. It proposes nothing.
func (c *Controller) PlanJob(spec *pb.JobSpec, user string) *pb.PlanJobResponse {
	return c.PrepareDryRun(spec, user, "")()
}

// HasReplicaTurnover reports whether the next scheduling pass would search for idle replicas.
func (c *Controller) HasReplicaTurnover() bool { return c.replicaTurnover() != nil }

// sortedJobs returns the jobs of all buckets in submission order.
func (b *backlog[T]) sortedJobs() (jobs []*pb.Job) {
	for _, l := range b.buckets {
		jobs = slices.AppendSeq(jobs, l.all)
	}
	slices.SortFunc(jobs, compareSubmitOrder)
	return jobs
}
