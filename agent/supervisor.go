package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/agent/content/save"
	"llmos/agent/device"
	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	"llmos/agent/interactive"
	"llmos/agent/journal"
	"llmos/agent/logstore"
	"llmos/agent/nodestatus"
	"llmos/agent/reconcile"
	"llmos/agent/serverconn"
	"llmos/agent/taskapi"
	"llmos/agent/taskenv"
	"llmos/agent/volume"
	pb "llmos/proto/llmos/v1"
)

// adoptionTimeout is how long the first session waits for journaled tasks to be adopted.
const adoptionTimeout = 5 * time.Second

// supervisorOptions holds the supervisor's dependencies.
type supervisorOptions struct {
	*eventQueue
	site            taskenv.Site
	driver          *exec.Driver
	journal         *journal.Journal
	outbox          *serverconn.Outbox
	content         *content.Manager
	restorer        *restore.Restorer
	results         *save.Results
	volumes         *volume.Manager
	endedTasks      *logstore.TaskDirRetention
	logs            *logstore.Replicator // nil disables log replication
	idleTracker     *interactive.IdleTracker
	devices         *nodestatus.Monitor                         // nil disables device checks
	readDeviceUsage func(context.Context) (device.Usage, error) // nil disables device usage polling
	overrunPolicy   string                                      // see Config.OverrunPolicy
	probes          *probeScheduler
	paths           *pathGuard // optional
	fetchGangList   gangListFetcher
	taskAPI         *taskapi.Server // nil disables the tasks' API sockets
	log             *slog.Logger
	portableDataDir bool // see Config.PortableDataDir
}

// supervisor manages the node's tasks. A single loop applies events, calls reconcile.Plan and
// executes the resulting actions. Each live task has its own goroutine. Tasks keep running after
// the supervisor exits.
type supervisor struct {
	supervisorOptions
	runner    taskRunner
	gangLists *gangLists
	now       func() time.Time

	tasks    map[string]*task
	desired  map[string]*pb.Assignment
	toForget map[string]bool
	// IDs of tasks that keep running although they are not in the desired state.
	orphans             map[string]bool
	unjournaled         []string // IDs of tasks without a journal entry that are being killed
	departure           reconcile.Departure
	hasFullDesiredState bool
	index               uint64
	pendingReasons      map[string]string
	needsReconcile      bool    // state changed during reconcileOnce, so another pass is needed
	needUpdater         []*task // tasks with weights that have just started running
	work                sync.WaitGroup
	retiring            atomic.Int32 // number of task directories that are being cleaned up

	pendingAdoptions int           // number of journaled tasks whose state is still unknown
	adoptionDone     chan struct{} // closed when all journaled tasks have a known state
	reportSnapshot   atomic.Pointer[[]*pb.TaskReport]
	targetSnapshot   atomic.Pointer[[]sampleTarget]
	diskQuotaUsed    atomic.Int64             // bytes that tasks use of their allocated disk space
	dirSnapshot      atomic.Pointer[[]string] // directories of all tasks that may have processes
	seenIndex        atomic.Uint64            // index of the latest desired state
	// Time of the last server message; initially the agent's start time.
	lastServerContact atomic.Pointer[time.Time]
}

func newSupervisor(o supervisorOptions) *supervisor {
	if o.paths == nil {
		o.paths = newPathGuard()
	}
	v := &supervisor{supervisorOptions: o, now: time.Now, tasks: map[string]*task{}, desired: map[string]*pb.Assignment{},
		toForget: map[string]bool{}, pendingReasons: map[string]string{}, adoptionDone: make(chan struct{})}
	v.gangLists = newGangLists(o.fetchGangList, o.log)
	start := v.now()
	v.lastServerContact.Store(&start)
	v.runner = taskRunner{site: o.site, driver: o.driver, content: o.content, restorer: o.restorer, results: o.results, volumes: o.volumes,
		now: time.Now, post: o.post, warn: o.log.Warn, devices: o.devices, taskAPI: o.taskAPI, paths: o.paths}
	if o.site.Node != nil {
		v.runner.leases = newLeaseRelay(o.site.Node)
	}
	return v
}

// run adopts the journaled tasks and then runs the supervisor loop until ctx is canceled. It waits
// for its goroutines and leaves the tasks running.
func (sup *supervisor) run(ctx context.Context) {
	defer sup.work.Wait()
	defer close(sup.done)
	assignments, index := sup.journal.Assignments()
	sup.index = index
	sup.seenIndex.Store(index)
	sup.pendingAdoptions = len(assignments)
	thisBoot := sup.journal.MatchesBoot(procfs.BootID())
	for _, a := range assignments {
		id := a.GetTask().GetId()
		sup.tasks[id] = &task{assignment: a, phase: reconcile.Adopting, adopting: true, probeStatus: loadProbeStatus(sup.site.TaskDir(id))}
		sup.devices.TaskAdopted(a)
		sup.site.RestoreProcessDir(a)
		r := sup.newTaskRunner(sup.tasks[id])
		r.inherited = sup.portableDataDir
		sup.work.Go(func() { r.adoptTask(ctx, a, thisBoot) })
	}
	sup.killUnjournaledTasks(ctx, sup.endedTasks.LoadEndedTasks(assignments))
	sup.markAdoptionsDone(0)
	sup.startMonitors(ctx)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case n := <-sup.events:
			n.apply(sup)
			for range len(sup.events) {
				(<-sup.events).apply(sup)
			}
		case <-timer.C:
		}
		sup.startWeightsUpdaters(ctx)
		sup.sendTimeLimitWarnings()
		sup.updatePeerHosts(ctx)
		sup.completeAssignments(ctx)
		sup.releaseSharedParts()
		next := sup.reconcileOnce(ctx)
		if sup.needsReconcile {
			next = sup.reconcileOnce(ctx)
		}
		sup.publishSnapshots()
		timer.Stop()
		if !next.IsZero() {
			timer.Reset(next.Sub(sup.now()))
		}
	}
}

// markAdoptionsDone records that n more journaled tasks have a known state.
func (sup *supervisor) markAdoptionsDone(n int) {
	if sup.pendingAdoptions -= n; sup.pendingAdoptions == 0 {
		if err := sup.journal.RecordBootID(procfs.BootID()); err != nil {
			sup.log.Warn("failed to record the boot ID; tasks that are still starting will start over if the agent restarts", "error", err)
		}
		sup.publishSnapshots()
		close(sup.adoptionDone)
		sup.pendingAdoptions = -1
	}
}

// waitForAdoption waits up to adoptionTimeout until every journaled task has a known state. Tasks
// whose state is still unknown are reported as running.
func (sup *supervisor) waitForAdoption(ctx context.Context) {
	timeout := time.NewTimer(adoptionTimeout)
	defer timeout.Stop()
	select {
	case <-ctx.Done():
	case <-sup.adoptionDone:
	case <-timeout.C:
		sup.log.Warn("timed out while adopting existing tasks; assuming that the remaining tasks are running")
	}
}

// handleShimAttached records a task's shim handle and delivers any pending stop.
func (sup *supervisor) handleShimAttached(n shimAttachedEvent) {
	t := sup.tasks[n.id]
	if t == nil {
		return
	}
	t.handle = n.handle
	if t.phase == reconcile.Adopting {
		// The task can now be stopped, even before the shim sends a status.
		t.phase = reconcile.Starting
	}
	sup.logs.ReplicateTaskLogs(t.assignment)
	t.rejectOtherImage(sup.desired[n.id])
	sup.updateForwards(sup.desired[n.id])
	if t.phase == reconcile.Stopping {
		sup.stopTask(t)
		if t.killed { // the grace period expired before the task had a shim
			t.handle.Kill()
		}
	}
}

// updateForwards directs the stable addresses of a job's services to their current targets.
func (sup *supervisor) updateForwards(a *pb.Assignment) {
	if err := sup.site.UpdateForwards(a); err != nil {
		sup.log.Warn("failed to update the addresses of the job's services", "task", a.GetTask().GetId(), "error", err)
	}
}

// updateProgress applies change to a copy of the task's progress and queues the result for the
// servers.
func (sup *supervisor) updateProgress(t *task, change func(*pb.Progress)) {
	p := &pb.Progress{TaskId: t.id(), Rank: t.assignment.GetTask().GetRank()}
	if t.progress != nil {
		p = proto.CloneOf(t.progress)
	}
	change(p)
	t.progress = p
	sup.outbox.PutProgress(p)
}

// applyDesiredState applies a full or incremental desired state update.
func (sup *supervisor) applyDesiredState(d *pb.Desired) {
	if d.GetFull() {
		clear(sup.desired)
		sup.orphans = map[string]bool{}
		for _, id := range d.GetStrays() {
			sup.orphans[id] = true
		}
		sup.hasFullDesiredState = true
	}
	for _, a := range d.GetAssignments() {
		a = taskenv.ExpandCheckpointPath(a)
		sup.desired[a.GetTask().GetId()] = a
		if t := sup.tasks[a.GetTask().GetId()]; t != nil && t.handle != nil {
			sup.logs.ReplicateTaskLogs(a) // the nodes that replicate the log may have changed
			t.rejectOtherImage(a)
			sup.updateForwards(a)
			t.updater.setDesired(a.Weights)
		}
	}
	for _, id := range d.GetForget() {
		delete(sup.desired, id)
		if sup.tasks[id] != nil {
			sup.toForget[id] = true
		}
	}
	sup.updateOutputMerges()
	sup.index = max(sup.index, d.GetIndex())
	sup.seenIndex.Store(sup.index)
}

func (sup *supervisor) markReportsAcked(reports []*pb.TaskReport) {
	for _, r := range reports {
		if t := sup.tasks[r.GetTaskId()]; t != nil && !t.unreported && t.buildReport().GetState() == r.GetState() {
			t.acked = true
		}
	}
}

func (sup *supervisor) setInputWarning(e inputWarningEvent) {
	if t := sup.tasks[e.id]; t != nil {
		t.inputWarning = e.text
	}
}

func (sup *supervisor) handleShimStatus(n shimStatusEvent) {
	t := sup.tasks[n.id]
	if t == nil || t.phase == reconcile.Ended {
		return
	}
	s := n.status
	if t.startedMS == 0 {
		sup.setTaskWarning(taskWarningEvent{n.id, s.WaitReason})
	}
	if s.Ready && s.Identity == nil && s.Exit == nil && t.phase < reconcile.Ready {
		t.image = s.Image
		t.rejectOtherImage(sup.desired[n.id])
		sup.setPhase(t, reconcile.Ready)
	}
	if s.Identity != nil {
		t.cgroup = s.Identity.Cgroup
	}
	if s.Identity != nil && t.startedMS == 0 {
		t.startedMS = s.Identity.StartedMS
		sup.setPhase(t, max(t.phase, reconcile.Running))
		if t.phase == reconcile.Running {
			sup.startProbes(t)
			if needsProbes(t.assignment) && t.assignment.Weights != nil {
				sup.needUpdater = append(sup.needUpdater, t)
			}
		}
	}
	if s.Progress != nil {
		t.printedMetrics = s.Metrics
		sup.handleTaskProgress(t, *s.Progress)
	}
	if s.Trainer != nil {
		sup.handleTrainerProgress(t, s.Trainer)
	}
	if s.Exit != nil {
		sup.handleTaskExit(n.id, *s.Exit)
	}
}

// handleTaskProgress forwards progress to the servers. Progress arrives from both the task's output
// and its API socket, so older updates are ignored.
func (sup *supervisor) handleTaskProgress(t *task, p exec.Progress) {
	isFirstStep := p.Step > 0 && !t.reportsSteps // replaces a newer automatic step
	if p.TimeMS < t.progress.GetTimeMs() && !isFirstStep {
		return
	}
	t.reportsSteps = t.reportsSteps || isFirstStep
	sup.updateProgress(t, func(progress *pb.Progress) {
		progress.Pause, progress.TimeMs = p.Pause, p.TimeMS
		progress.Metrics = t.metrics()
		// A pause without a step must not clear the steps reported through the socket.
		if p.Pause == "" || p.Step > 0 {
			progress.Step, progress.Steps, progress.Values = p.Step, p.Steps, p.Values
			progress.Advisory = false
		}
	})
}

func (sup *supervisor) handleTaskExit(id string, e exec.Exit) {
	t := sup.tasks[id]
	if t == nil || t.phase == reconcile.Ended || t.checkingDeviceFault {
		return
	}
	if e.State == exec.Failed && t.needsDeviceFaultCheck() && sup.devices != nil {
		sup.checkDeviceFault(t, e)
		return
	}
	sup.finalizeTaskExit(t, e)
}

// forgetUnstartedTask removes a task that the previous agent process journaled but never started.
// If the task is still desired, it then starts like a new assignment.
func (sup *supervisor) forgetUnstartedTask(id string) {
	t := sup.tasks[id]
	if t == nil || t.phase != reconcile.Adopting {
		return
	}
	if err := sup.journal.RemoveTasks([]string{id}); err != nil {
		sup.log.Warn("failed to remove an unstarted task from the journal before starting it again", "task", id, "error", err)
	}
	sup.devices.TaskEnded(t.assignment, exec.Exit{})
	sup.volumes.EndTask(t.assignment)
	delete(sup.tasks, id)
	sup.markAdoptionsDone(1)
}

// finalizeTaskExit marks a task as ended, adjusting the exit state and reason for device errors.
func (sup *supervisor) finalizeTaskExit(t *task, e exec.Exit) {
	id := t.id()
	if t.deviceFault != "" && (e.State == exec.Failed || e.State == exec.Stopped) {
		e.State = exec.Stopped
		e.AmendReason(t.deviceFault)
	} else if t.selfInflictedFault != "" && e.State == exec.Stopped {
		e.State = exec.Failed
		e.AmendReason(t.selfInflictedFault)
	}
	t.exit, t.handle = &e, nil
	t.printedMetrics = cmp.Or(e.Metrics, t.printedMetrics)
	t.trainer = cmp.Or(e.Trainer, t.trainer)
	sup.setPhaseAndStopProbes(t, reconcile.Ended)
	sup.setPhase(t, reconcile.Ended)
	sup.logs.FlushTaskLogs(id)
	sup.volumes.EndTask(t.assignment)
	sup.devices.TaskEnded(cmp.Or(sup.desired[id], t.assignment), e)
	sup.log.Info("task finished", "task", id, "state", string(e.State), "exit_code", e.Code, "reason", e.Reason)
}

// setPhase sets the task's phase and schedules a report to the servers.
func (sup *supervisor) setPhase(t *task, phase reconcile.Phase) {
	t.phase, t.unreported, t.acked = phase, true, false
	if t.adopting {
		t.adopting = false
		sup.markAdoptionsDone(1)
	}
}

// reconcileOnce executes the actions from reconcile.Plan. It returns when to reconcile next, or the
// zero time if there is no deadline.
func (sup *supervisor) reconcileOnce(ctx context.Context) time.Time {
	sup.needsReconcile = false
	desired := reconcile.DesiredState{Complete: sup.hasFullDesiredState, Forget: sup.toForget, Orphans: sup.orphans, Unjournaled: sup.unjournaled, Departure: sup.departure, LastServerContact: *sup.lastServerContact.Load(), Assignments: sortedAssignments(sup.desired)}
	seen := make([]reconcile.ObservedTask, 0, len(sup.tasks))
	for _, id := range sortedTaskIDs(sup.tasks) {
		seen = append(seen, sup.tasks[id].observedState())
	}
	result := reconcile.Plan(desired, seen, sup.now())
	for id, reason := range result.PendingReasons {
		if sup.pendingReasons[id] != reason {
			sup.log.Info("task is waiting to start", "task", id, "reason", reason)
		}
	}
	sup.pendingReasons = result.PendingReasons
	sup.journalAndStartTasks(ctx, result.Actions)
	var cleaned []string
	for _, a := range result.Actions {
		t := sup.tasks[a.TaskID]
		switch a.Kind {
		case reconcile.Stop:
			sup.log.Info("stopping task", "task", a.TaskID, "reason", a.Reason)
			t.stopAt = sup.now()
			t.resultWait.isStopped.Store(true)
			t.parking.RejectParking()
			sup.setPhaseAndStopProbes(t, reconcile.Stopping)
			if t.handle != nil {
				sup.stopTask(t)
			} else if t.cancelStaging != nil {
				t.cancelStaging()
			}
		case reconcile.Release:
			if t.peerHosts.isUpdating() { // the program must start with the new list; a later pass releases it
				continue
			}
			t.released = true
			sup.releaseHeldTask(t)
		case reconcile.RequestPark:
			t.parkRequestedAt = sup.now()
			t.parking.NotifyAttemptEnded()
		case reconcile.KillParked:
			sup.log.Info("killing processes that were waiting for the next attempt", "task", a.TaskID, "reason", a.Reason)
			t.killed = true
			t.parked.Kill()
		case reconcile.Kill:
			t.killed = true
			t.killedAt = sup.now()
			if t.saving { // the task has ended and its checkpoint or outputs are being stored
				continue
			}
			sup.log.Warn("killing task", "task", a.TaskID)
			if t.handle != nil {
				sup.forceKill(t)
			}
		case reconcile.Report:
			t.unreported = false
			sup.outbox.PutTaskReport(t.buildReport())
		case reconcile.Clean:
			cleaned = append(cleaned, a.TaskID)
		}
	}
	sup.removeTasks(cleaned)
	return result.NextDeadline
}

// journalAndStartTasks journals all Start and SkipStart actions in one write and then executes
// them.
func (sup *supervisor) journalAndStartTasks(ctx context.Context, actions []reconcile.Action) {
	var toJournal []*pb.Assignment
	onFullDisk := map[string]bool{} // by task ID
	for i, a := range actions {
		if a.Kind == reconcile.Start && sup.devices != nil {
			if reason := sup.devices.RejectionReason(a.Assignment); reason != "" {
				sup.log.Warn("task rejected", "task", a.TaskID, "reason", reason)
				actions[i].Kind, actions[i].Reason = reconcile.SkipStart, reason
			} else if sup.devices.PrepareDiskFor(a.Assignment) {
				onFullDisk[a.TaskID] = true
			}
		}
		if a.Kind == reconcile.Start || a.Kind == reconcile.SkipStart {
			toJournal = append(toJournal, a.Assignment)
		}
	}
	if len(toJournal) == 0 {
		return
	}
	err := sup.journal.RecordAssignments(sup.index, toJournal)
	if err == nil {
		sup.announceToHooks(actions)
	}
	for _, a := range actions {
		if a.Kind != reconcile.Start && a.Kind != reconcile.SkipStart {
			continue
		}
		id, assignment := a.TaskID, a.Assignment
		t := &task{assignment: assignment, phase: reconcile.Starting, peerHosts: initialPeerHosts(assignment)}
		sup.tasks[id] = t
		sup.volumes.TrackTask(assignment)
		switch {
		case err != nil:
			// A task must not start unless it is journaled, or a restarted agent could start it
			// twice.
			sup.needsReconcile = true
			sup.log.Error("task not started: failed to record the task in the journal", "task", id, "error", err)
			sup.handleTaskExit(id, exec.Exit{TaskID: id, State: exec.Failed, Code: exec.ExitCannotStart, Blameless: true, EndedMS: sup.now().UnixMilli(),
				Reason: fmt.Sprintf("node %s could not record the task in its journal: %v", sup.site.NodeName, err)})
		case a.Kind == reconcile.SkipStart:
			sup.work.Go(func() { sup.runner.recordNeverStarted(ctx, id, a.Reason) })
		default:
			local, limits := sup.localWorldSize(assignment), sup.otherTaskMemoryLimits(id)
			stagingCtx, cancelStaging := context.WithCancel(ctx)
			t.cancelStaging = cancelStaging
			r := sup.newTaskRunner(t)
			r.startsOnFullDisk = onFullDisk[id]
			r.hookSiblings = sup.hookSiblings(assignment)
			r.diskClaim = sup.newDiskClaim(assignment)
			start := r.startTask
			if a.ReuseFrom != "" {
				start = sup.transferParkedProcesses(sup.tasks[a.ReuseFrom], assignment.GetTask(), r)
			}
			sup.work.Go(func() {
				defer cancelStaging()
				start(ctx, stagingCtx, assignment, local, limits)
			})
		}
	}
}

// otherTaskMemoryLimits returns the memory limits of the node's other tasks that have not ended.
func (sup *supervisor) otherTaskMemoryLimits(exceptID string) (limits []int64) {
	for id, t := range sup.tasks {
		if id != exceptID && t.phase != reconcile.Ended {
			limits = append(limits, t.assignment.GetAllocation().GetMemoryBytes())
		}
	}
	return limits
}

// localWorldSize returns the number of tasks of a's attempt on this node.
func (sup *supervisor) localWorldSize(a *pb.Assignment) int {
	n := 0
	for _, other := range sup.desired {
		if other.GetTask().GetJobId() == a.GetTask().GetJobId() && other.GetTask().GetEpoch() == a.GetTask().GetEpoch() {
			n++
		}
	}
	return max(n, int(a.GetTask().GetLocalRank())+1)
}

// removeTasks removes ended tasks whose final state the servers have committed.
func (sup *supervisor) removeTasks(ids []string) {
	if len(ids) == 0 {
		return
	}
	if err := sup.journal.RemoveTasks(ids); err != nil {
		sup.log.Warn("failed to remove finished tasks from the journal", "error", err)
	}
	for _, id := range ids {
		queue := sup.tasks[id].assignment.GetQueue()
		delete(sup.tasks, id)
		delete(sup.toForget, id)
		sup.outbox.RemoveTask(id)
		sup.taskAPI.Parking().Unregister(id)
		sup.retiring.Add(1)
		sup.work.Go(func() {
			defer sup.retiring.Add(-1)
			sup.endedTasks.RetireTask(id, queue)
		})
	}
}
