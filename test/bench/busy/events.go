package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/simagent"
)

const (
	// reportSpacing is the mean time between the reports of two nodes in a large event. It exceeds
	// commitLatency in every cluster, so that a large cluster gains little from batching.
	reportSpacing = 5 * time.Millisecond
	// maxSpread keeps reconnecting agents within the time after which a node is unreachable.
	maxSpread = 4 * time.Second
	// smallSpread is the response time of agents in an event that affects few nodes.
	smallSpread = 20 * time.Millisecond
	// repeats is the number of times that a small event occurs in one measurement.
	repeats        = 10
	repeatInterval = 100 * time.Millisecond
	// housekeepingInterval is a multiple of the intervals of the controller's frequent scans.
	housekeepingInterval = 10 * time.Second
	// scanMargin passes the scans that follow the start of a term by a second.
	scanMargin      = 1500 * time.Millisecond
	departureNotice = 2 * time.Minute
	// minRunTime is the time for which the scheduler protects a new attempt from preemption.
	minRunTime = time.Minute
)

// An eventFunc causes an event and waits for its end. It returns the number of affected items.
type eventFunc func(*workload) (items int, err error)

// event is something that happens in a busy cluster. Only run is measured.
type event struct {
	name    string
	prepare func(*workload) error // may be nil
	run     eventFunc
	cleanUp func(*workload) error // may be nil
}

// events lists the events in the order in which they run. Events with lasting effects on the
// nodes and on the placement of content are last.
var events = []event{
	{name: "idle", run: (*workload).stayIdle},
	{name: "save", run: (*workload).saveGang, cleanUp: (*workload).checkLatestSave},
	{name: "job", run: (*workload).runUnrelatedJobs},
	{name: "sweep-run", run: (*workload).finishSweepRuns},
	{name: "nodes", run: (*workload).listNodes},
	{name: "squeue", prepare: (*workload).buildJobIndex, run: (*workload).listOwnJobs},
	{name: "status", run: (*workload).getStatus},
	{name: "restart", run: (*workload).restartGang},
	{name: "reclaim", prepare: (*workload).outlastMinRunTime, run: (*workload).reclaimQuota, cleanUp: (*workload).returnQuota},
	{name: "rack", run: (*workload).departRack, cleanUp: (*workload).checkDepartedNodes},
	{name: "leader", run: (*workload).replaceLeader},
	{name: "departing-entry", prepare: (*workload).stallGangDeparture, run: (*workload).commitUnrelatedEntries},
	{name: "departing-nodes", prepare: (*workload).stallGangDeparture, run: (*workload).listNodes},
}

func eventNames() []string {
	var names []string
	for _, e := range events {
		names = append(names, e.name)
	}
	return names
}

// measure runs an event, and returns how much the counter read grew during the server's work.
func (w *workload) measure(e event, read func() int64) (result, error) {
	w.spread = 0
	if e.prepare != nil {
		if err := e.prepare(w); err != nil {
			return result{}, err
		}
	}
	// Start after the periodic scans, so that they rarely fall into a short event.
	if err := w.runFor(housekeepingInterval - (w.now-w.termStart)%housekeepingInterval + scanMargin); err != nil {
		return result{}, err
	}
	runtime.GC()

	w.spread = smallSpread
	w.meter = meter{read: read}
	items, err := e.run(w)
	r := result{usage: w.meter.usage, event: e.name, nodes: len(w.agents), items: items}
	w.meter = meter{}
	w.spread = 0
	switch {
	case err != nil:
		return r, err
	case items == 0:
		return r, errors.New("the event affected nothing")
	case e.cleanUp != nil:
		return r, e.cleanUp(w)
	}
	return r, nil
}

// spreadReports spreads the agents' responses for an event that affects the given number of nodes.
func (w *workload) spreadReports(nodes int) {
	w.spread = min(maxSpread, time.Duration(nodes)*reportSpacing)
}

// stayIdle runs the controller's periodic work for a minute. The items are the nodes.
func (w *workload) stayIdle() (int, error) { return len(w.agents), w.runFor(time.Minute) }

// saveGang saves a sharded checkpoint, which replaces the oldest one. The items are the shards.
func (w *workload) saveGang() (int, error) {
	w.spreadReports(len(w.agents) / 2)
	return w.gangRanks, w.save(w.gang)
}

// checkLatestSave checks that the gang's latest save has second copies, and that an old save is gone.
func (w *workload) checkLatestSave() error {
	list, err := w.admin.ListCheckpoints(context.Background(), &pb.ListCheckpointsRequest{JobId: w.gang})
	if err != nil {
		return err
	}
	return simagent.CheckSaves(list, w.lastStep, w.gangRanks)
}

// runUnrelatedJobs runs jobs without inputs, outputs and checkpoints. The items are the jobs.
func (w *workload) runUnrelatedJobs() (int, error) {
	var jobs []string
	for i := range repeats {
		id, err := submit(w.admin, jobSpec(fmt.Sprint("unrelated-", i), sharedQueue, 1, 1))
		if err != nil {
			return 0, err
		}
		jobs = append(jobs, id)
		if err := w.finishJob(id); err != nil {
			return 0, err
		}
	}
	return repeats, w.settle("the jobs to succeed", func() bool {
		return !slices.ContainsFunc(jobs, func(id string) bool {
			return w.machine.State().Job(id).GetState() != pb.JobState_JOB_STATE_SUCCEEDED
		})
	})
}

// finishJob waits until a job runs, and lets the job succeed.
func (w *workload) finishJob(id string) error {
	for deadline := w.now + settleTimeout; w.machine.State().Job(id).GetState() != pb.JobState_JOB_STATE_RUNNING; {
		if w.now > deadline {
			return fmt.Errorf("job %s did not start", id)
		}
		if err := w.runFor(repeatInterval); err != nil {
			return err
		}
	}
	w.change(w.agentsOf(id), func(h *simagent.Host) { h.Finish(id, w.Now()) })
	return w.runFor(repeatInterval)
}

// finishSweepRuns lets runs publish their outputs and succeed, so that other runs start. The items are
// the finished runs.
func (w *workload) finishSweepRuns() (int, error) {
	before := w.counts()
	for i := range repeats {
		if err := w.finishJob(fmt.Sprintf("%s_%d", w.sweep, i)); err != nil {
			return 0, err
		}
	}
	return repeats, w.settle("the outputs' second copies and the next runs", func() bool {
		now := w.counts()
		return now.Fetched >= before.Fetched+repeats && now.Running == before.Running
	})
}

// restartGang fails one rank, so that all ranks resume from the latest save. The items are the ranks.
func (w *workload) restartGang() (int, error) {
	before := w.counts()
	w.spreadReports(len(w.agents) / 2)
	w.change(w.agents, func(h *simagent.Host) { h.FailFirstRank(w.gang, w.Now()) })
	return w.gangRanks, w.settle("the gang to restart", func() bool {
		now := w.counts()
		return now.Started >= before.Started+w.gangRanks && now.Running == before.Running
	})
}

// replaceLeader changes the leader. The items are the nodes.
func (w *workload) replaceLeader() (int, error) {
	w.spreadReports(len(w.agents))
	return len(w.agents), w.changeLeader()
}

// outlastMinRunTime waits until the running jobs can be preempted.
func (w *workload) outlastMinRunTime() error {
	w.runningBeforeReclaim = w.counts().Running
	return w.runFor(minRunTime)
}

// reclaimQuota submits a job that needs the GPUs that its queue has lent. The items are the stopped and
// the started tasks.
func (w *workload) reclaimQuota() (_ int, err error) {
	before := w.counts()
	w.spreadReports(w.reclaimNodes())
	w.exemptsPasses = true
	defer func() { w.exemptsPasses = false }()
	if w.reclaimer, err = submit(w.admin, jobSpec("reclaim", lendingQueue, w.reclaimNodes(), simagent.GPUs)); err != nil {
		return 0, err
	}
	err = w.settle("the reclaiming job to start", func() bool {
		return w.machine.State().Job(w.reclaimer).GetState() == pb.JobState_JOB_STATE_RUNNING
	})
	if err != nil {
		return 0, err
	}
	after := w.counts()
	if after.Stopped == before.Stopped {
		return 0, errors.New("the job started without a preemption")
	}
	return after.Stopped - before.Stopped + after.Started - before.Started, nil
}

// returnQuota ends the reclaiming job, and waits until the preempted jobs run again.
func (w *workload) returnQuota() error {
	if err := w.finishJob(w.reclaimer); err != nil {
		return err
	}
	return w.awaitRunning(w.runningBeforeReclaim)
}

// departRack moves the tasks and the content off the busiest rack outside the gang. The items are the
// stopped tasks and the new copies.
func (w *workload) departRack() (int, error) {
	var busiest []*agent
	mostTasks := 0
	for rack := range slices.Chunk(w.agents, w.rackSize) {
		hasGang := slices.ContainsFunc(rack, func(a *agent) bool { return a.Runs(w.gang) })
		if tasks := runningTasks(rack); !hasGang && tasks > mostTasks {
			busiest = rack
			mostTasks = tasks
		}
	}
	before := w.counts()
	w.spreadReports(w.rackSize)
	w.announceDeparture(busiest, departureNotice)
	err := w.settle("the rack's tasks to stop", func() bool { return runningTasks(busiest) == 0 })
	after := w.counts()
	return after.Stopped - before.Stopped + after.Fetched - before.Fetched, err
}

// checkDepartedNodes checks that no content is only on a departing node.
func (w *workload) checkDepartedNodes() error {
	list, err := w.admin.ListNodes(context.Background(), &pb.ListNodesRequest{})
	if err != nil {
		return err
	}
	for _, view := range list.Nodes {
		if content := view.RemovalLoss.GetContent(); content != nil {
			return fmt.Errorf("node %s still has the only copy of %v", view.Node.Name, content)
		}
	}
	return nil
}

func runningTasks(agents []*agent) int {
	tasks := 0
	for _, a := range agents {
		tasks += a.Counts().Running
	}
	return tasks
}

// stallGangDeparture lets 5% of the gang's nodes depart. All agents stop reporting, as if their tasks
// were slow to stop and their copies slow to arrive, so the departure stays in progress.
func (w *workload) stallGangDeparture() error {
	if w.agents[0].isStalled {
		return nil
	}
	for _, a := range w.agents {
		a.isStalled = true
	}
	gang := w.agentsOf(w.gang)
	departing := gang[:max(1, len(gang)/20)]
	w.announceDeparture(departing, time.Hour)
	return w.settle("the departure to start", func() bool {
		return w.machine.State().Node(departing[0].Node.Id).GetDeparture() != nil
	})
}

// commitUnrelatedEntries creates join tokens, which concern no job and no node. The items are the
// log entries, which are so many that a periodic scan between them adds little to each.
func (w *workload) commitUnrelatedEntries() (int, error) {
	const entries = 100
	for i := range entries {
		token := &pb.JoinToken{
			Id:           fmt.Sprintf("%012x", i),
			SecretSha256: simagent.Digest("token", i),
			Role:         pb.MemberRole_MEMBER_ROLE_AGENT,
			ExpiresMs:    w.Now().Add(time.Hour).UnixMilli(),
		}
		if err := w.commit(&pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: token}}}); err != nil {
			return 0, err
		}
		if err := w.runFor(time.Second / entries); err != nil {
			return 0, err
		}
	}
	return entries, nil
}
