package main

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sort"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// waitForJobsToFinish waits until the cluster is ready, undrains all nodes, and waits until all
// jobs have finished.
func waitForJobsToFinish(ctx context.Context, c *rig.Cluster, cl *client.Client, undrain func(context.Context) error) error {
	if err := c.WaitReady(ctx); err != nil {
		return err
	}
	if err := undrain(ctx); err != nil {
		return err
	}
	return wait.Poll(ctx, func() error {
		jobs, err := cl.ListJobs(ctx, &pb.ListJobsRequest{})
		if err != nil || len(jobs.Jobs) == 0 {
			return err
		}
		first := jobs.Jobs[0]
		return fmt.Errorf("%d jobs are unfinished, want 0; job %s is %s (%s)", len(jobs.Jobs), first.Job.Id, first.Job.State, first.WaitingReason)
	})
}

// checker verifies the cluster's guarantees after the cluster has settled.
type checker struct {
	cluster *rig.Cluster
	client  *client.Client
	journal *journal
	load    *workload
}

func newChecker(c *rig.Cluster, cl *client.Client, e *journal, l *workload) *checker {
	return &checker{cluster: c, client: cl, journal: e, load: l}
}

// checkAll runs every check and returns the violations in check order. damaged contains the digests
// of the content in which a bit was flipped.
func (c *checker) checkAll(ctx context.Context, r *report, damaged map[string]bool) []string {
	var out []string
	jobs, err := c.listJobs(ctx)
	if err != nil {
		return []string{"list the jobs: " + err.Error()}
	}
	r.Jobs = len(jobs)
	lines, err := c.journal.entries()
	if err != nil {
		return []string{"read the task journal: " + err.Error()}
	}
	out = append(out, c.checkSubmits(jobs)...)
	out = append(out, c.checkTasks(jobs, lines, r)...)
	out = append(out, c.checkScheduling(jobs, lines, r)...)
	out = append(out, c.checkResourceFaults(jobs, lines)...)
	out = append(out, checkTrainingJobs(jobs, lines, r)...)
	out = append(out, checkResumedSteps(c.load.replicated, lines, damaged)...)
	out = append(out, checkLinearizability(slices.Concat(c.load.history, c.load.reads))...)
	broken, err := c.checkEvents(ctx, jobs, r)
	out = append(out, broken...)
	if err != nil {
		out = append(out, "read the jobs' events: "+err.Error())
	}
	out = append(out, c.checkAllocations(ctx)...)
	out = append(out, c.checkStateHashes(ctx)...)
	out = append(out, c.checkOrphans(ctx)...)
	out = append(out, c.checkKeyRotation(ctx)...)
	return out
}

// listJobs returns all jobs by ID, including finished jobs.
func (c *checker) listJobs(ctx context.Context) (map[string]*pb.JobView, error) {
	out, after := map[string]*pb.JobView{}, ""
	for {
		page, err := c.client.ListJobs(ctx, &pb.ListJobsRequest{All: true, After: after, Limit: 500})
		if err != nil {
			return nil, err
		}
		for _, view := range page.Jobs {
			out[view.Job.Id] = view
			after = view.Job.Id
		}
		if !page.More {
			return out, nil
		}
	}
}

// checkEvents reads the events of restarted and preempted jobs and returns any forbidden
// preemptions. It also counts restarted jobs and tasks that were lost with their node. A run
// without lost tasks has not tested the most important recovery path.
func (c *checker) checkEvents(ctx context.Context, jobs map[string]*pb.JobView, r *report) (out []string, err error) {
	for id, view := range jobs {
		if view.Job.Epoch < 2 && view.Job.Preemptions == 0 {
			continue
		}
		if view.Job.Epoch > 1 {
			r.JobsRestarted++
		}
		whole, err := c.client.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if err != nil {
			return out, err
		}
		out = append(out, checkNoPreempt(id, whole)...)
		for _, event := range whole.Events {
			if event.Kind == "task.lost" {
				r.TasksReplaced++
			}
		}
	}
	return out, nil
}

// checkSubmits verifies that each acknowledged submission created exactly one job, that each
// submission with an unknown outcome created at most one, and that no other jobs exist.
func (c *checker) checkSubmits(jobs map[string]*pb.JobView) []string {
	var out []string
	byRequest := map[string][]string{}
	for id, view := range jobs {
		if view.Job.Parent != "" || view.Job.GetStandby().GetOf() != "" {
			continue // the cluster creates array elements and spares without a submission
		}
		byRequest[view.Job.RequestId] = append(byRequest[view.Job.RequestId], id)
	}
	known := map[string]bool{}
	for _, o := range c.load.history {
		if o.kind != "submit" {
			continue
		}
		known[o.request] = true
		ids := byRequest[o.request]
		switch {
		case o.outcome == acked && len(ids) == 0:
			out = append(out, fmt.Sprintf("acknowledged submit %s (%s) is lost, want its job in the job list", o.request, o.job))
		case o.outcome == acked && ids[0] != o.job:
			out = append(out, fmt.Sprintf("submit %s returned job %s but created job %s, want the same ID", o.request, o.job, ids[0]))
		case o.outcome == failed && len(ids) > 0:
			out = append(out, fmt.Sprintf("submit %s was rejected (%s) but created job %s, want no job", o.request, o.err, ids[0]))
		}
		if len(ids) > 1 {
			out = append(out, fmt.Sprintf("submit %s created %d jobs %v, want at most 1", o.request, len(ids), ids))
		}
	}
	for request, ids := range byRequest {
		if !known[request] {
			out = append(out, fmt.Sprintf("job %s has the unknown request ID %q, want only jobs that the workload submitted", ids[0], request))
		}
	}
	sort.Strings(out)
	return out
}

// checkTasks verifies that no two live tasks held the same device and that each rank started at
// most once per attempt. In a successful job, every rank of the last attempt must have started and
// ended.
func (c *checker) checkTasks(jobs map[string]*pb.JobView, lines []journalEntry, r *report) []string {
	var out []string
	started, ended := map[string]int{}, map[string]int{}
	for _, l := range lines {
		switch l.kind {
		case "start":
			r.TasksStarted++
			started[l.attempt()]++
			if jobs[l.job] == nil {
				out = append(out, "a task ran for the unknown job "+l.job)
			}
		case "end":
			ended[l.attempt()]++
		case "conflict":
			out = append(out, fmt.Sprintf("%s found %s held by another live task, want exclusive use", l.attempt(), l.extra))
		}
	}
	for attempt, n := range started {
		if n > 1 {
			out = append(out, fmt.Sprintf("task %s started %d times, want at most once", attempt, n))
		}
	}
	for id, view := range jobs {
		if view.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
			continue
		}
		for rank := range view.Attempt.GetWorldSize() {
			attempt := journalEntry{job: id, epoch: fmt.Sprint(view.Job.Epoch), rank: fmt.Sprint(rank)}.attempt()
			if started[attempt] != 1 || ended[attempt] != 1 {
				out = append(out, fmt.Sprintf("job %s succeeded, but task %s started %d and ended %d times, want once each", id, attempt, started[attempt], ended[attempt]))
			}
		}
	}
	sort.Strings(out)
	return out
}

// checkAllocations verifies that no resources remain allocated after all jobs have finished.
func (c *checker) checkAllocations(ctx context.Context) []string {
	nodes, err := c.client.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return []string{"list the nodes: " + err.Error()}
	}
	var out []string
	for _, n := range nodes.Nodes {
		a := n.Account
		if a.CpuAllocated != 0 || a.MemoryAllocated != 0 || len(a.PortsAllocated) != 0 {
			out = append(out, fmt.Sprintf("node %s has %d millicores, %d bytes and ports %v allocated after all jobs finished, want none", n.Node.Name, a.CpuAllocated, a.MemoryAllocated, a.PortsAllocated))
		}
		for _, d := range a.Devices {
			if d.ShareAllocated != 0 || d.MemoryAllocated != 0 {
				out = append(out, fmt.Sprintf("node %s has %d thousandths of device %s allocated after all jobs finished, want 0", n.Node.Name, d.ShareAllocated, d.DeviceId))
			}
		}
	}
	return out
}

// checkStateHashes verifies that all servers have the same state at the same index and report no
// invariant violation.
func (c *checker) checkStateHashes(ctx context.Context) []string {
	var statuses []*pb.ClusterStatus
	err := wait.Poll(ctx, func() (err error) {
		statuses, err = c.cluster.LocalStatuses(ctx)
		if err != nil {
			return err
		}
		for _, s := range statuses {
			if s.InvariantFault != "" {
				return wait.Permanent(fmt.Errorf("server %s reports an invariant violation, want none: %s", s.ServerId, s.InvariantFault))
			}
		}
		for _, s := range statuses {
			if s.StateIndex != statuses[0].StateIndex {
				return fmt.Errorf("the servers are at the indexes %d and %d, want the same index", s.StateIndex, statuses[0].StateIndex)
			}
		}
		return nil
	})
	if err != nil {
		return []string{"compare state hashes: " + err.Error()}
	}
	for _, s := range statuses {
		if !bytes.Equal(s.StateHash, statuses[0].StateHash) {
			return []string{fmt.Sprintf("at index %d server %s has state hash %x and server %s has %x, want equal hashes", s.StateIndex,
				s.ServerId, s.StateHash, statuses[0].ServerId, statuses[0].StateHash)}
		}
	}
	return nil
}

// checkOrphans verifies that no task process is left. The agents' own helper processes may remain.
func (c *checker) checkOrphans(ctx context.Context) []string {
	err := wait.Poll(ctx, func() error {
		if left := c.cluster.TaskProcesses(); len(left) > 0 {
			return fmt.Errorf("task processes %v still run after all jobs finished, want none", left)
		}
		return nil
	})
	if err != nil {
		return []string{err.Error()}
	}
	return nil
}
