// Package reconcile computes an agent's next actions from the desired state and the observed tasks.
// The package is pure: it uses no clock or I/O and stores no state. [Plan] returns the same actions
// for the same input, so the caller must reflect every action it starts in the observed tasks.
//
// Plan provides two guarantees. An attempt runs at most once, because a task starts only if it has
// never been observed. Older epochs are fenced first: a task stays pending while processes may
// still be running for an older attempt of its job, or for any task that holds its devices or
// ports.
//
// The tasks of a gang are held. Each task is fully prepared and waits in its shim until all tasks
// have reported that they are ready. If no server is reachable for [GangHoldTimeout], the agent stops a
// held task so that a partial gang does not wait forever.
//
// A task's processes can be parked instead of stopped, and then reused by a task of the next
// attempt. See parked.go.
package reconcile

import (
	"fmt"
	"slices"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
)

// KillMargin is how long the agent waits after a task's grace period for the shim to kill the task,
// before it kills the task itself.
const KillMargin = 5 * time.Second

// GangHoldTimeout is how long a held task waits for its release without any contact with a server.
// It is longer than a leader election and shorter than the frameworks' timeouts for a missing rank.
const GangHoldTimeout = 4 * time.Minute

// WholeDeviceMilli is the share, in thousandths, of an exclusively allocated device.
const WholeDeviceMilli = 1000

// Phase is the lifecycle stage of a task on this node. It only advances, except that an agent
// restart resets it to Adopting until the shim is found.
type Phase int

// Task phases, in order.
const (
	Adopting Phase = iota // journaled by a previous agent process; state not yet known
	Starting              // journaled and being started; no process identified yet
	Ready                 // prepared and held in the shim until the gang is released
	Running               // the task's first process has been identified
	Stopping              // a stop was requested
	Ended                 // the exit is recorded, and all processes have exited or are parked
)

// String returns the name of the phase.
func (p Phase) String() string {
	names := [...]string{"unproven", "starting", "ready", "running", "stopping", "ended"}
	if p < 0 || int(p) >= len(names) {
		return fmt.Sprintf("phase %d", int(p))
	}
	return names[p]
}

// ObservedTask is the state of a task as observed by the agent.
type ObservedTask struct {
	Assignment   *pb.Assignment // the assignment as journaled
	Phase        Phase
	StopAt       time.Time // when the stop was requested; zero before that
	Killed       bool      // the agent has requested a kill
	Released     bool      // the task was held and has been released
	Unreported   bool      // the state has changed since the last report
	Acknowledged bool      // the servers have committed the current state

	Parkable        bool      // the program is waiting for a notification that its attempt has ended
	ParkRequestedAt time.Time // when parking was requested; zero before that
	Parked          bool      // the task has ended and its processes are waiting for the next attempt
	NotReusable     bool      // the parked processes must not be reused
}

// DesiredState is the state that the servers have assigned to this node.
type DesiredState struct {
	Complete    bool             // a full desired state has arrived since the agent started
	Assignments []*pb.Assignment // sorted by task ID; exhaustive only if Complete is true
	Forget      map[string]bool  // IDs of ended tasks whose final state is committed
	// IDs of unassigned tasks that keep running because a restored cluster has no record of them.
	Orphans           map[string]bool
	LastServerContact time.Time // time of the last server message, or else the agent's start time
	// IDs of tasks without a journal entry that are being killed. Their allocations are unknown.
	Unjournaled []string
	Departure   Departure
}

// Departure limits how long tasks may run on a host that is about to shut down. The zero value sets
// no limit.
type Departure struct {
	StopAt time.Time // when to stop the tasks that the servers have not stopped yet
	KillAt time.Time // when every grace period ends
}

func (d Departure) isAnnounced() bool { return !d.KillAt.IsZero() }

// departureReason explains why a task of a departing host is stopped or not started.
const departureReason = "the host is about to shut down"

// ActionKind is the type of an Action.
type ActionKind int

// Action kinds.
const (
	Start       ActionKind = iota // journal the assignment and start the task
	Release                       // start the program of a held task
	SkipStart                     // record the task as stopped without starting it
	Stop                          // send the stop signal, then kill after the grace period
	Kill                          // kill immediately, because the grace period has expired
	Report                        // report the task's state to the servers
	Clean                         // remove a task whose final state is committed
	RequestPark                   // tell the program to leave its attempt and wait for the next attempt
	KillParked                    // kill the parked processes
)

// String returns the name of the action kind.
func (k ActionKind) String() string {
	names := [...]string{"start", "begin", "void", "stop", "kill", "report", "clean", "recall", "dismiss"}
	if k < 0 || int(k) >= len(names) {
		return fmt.Sprintf("kind %d", int(k))
	}
	return names[k]
}

// Action is one step for the agent to execute.
type Action struct {
	Kind       ActionKind
	TaskID     string
	Assignment *pb.Assignment // set for Start and SkipStart
	Reason     string         // explanation for SkipStart, Stop and KillParked
	// For Start, the task whose parked processes are inherited; empty means new processes.
	ReuseFrom string
}

// PlanResult is the result of Plan.
type PlanResult struct {
	Actions        []Action
	PendingReasons map[string]string // why a task cannot start yet, by task ID
	NextDeadline   time.Time         // when to plan again even if nothing changes; zero means never
}

// Plan returns the actions that move the observed tasks toward the desired state. Stops, kills and
// releases come first, then starts, then reports and cleanup. Each group follows the order of the
// input. seen must include every task that may have processes, sorted by task ID.
func Plan(desired DesiredState, seen []ObservedTask, now time.Time) PlanResult {
	p := planner{desired: desired, observed: seen, now: now, result: PlanResult{PendingReasons: map[string]string{}}}
	p.buildIndexes()
	p.matchParkedProcesses()
	p.planStops()
	p.planStarts()
	p.planReportsAndCleanup()
	return p.result
}

type planner struct {
	desired  DesiredState
	observed []ObservedTask
	now      time.Time
	result   PlanResult

	byID        map[string]int            // index into observed, by task ID
	assigned    map[string]*pb.Assignment // desired assignments, by task ID
	newestEpoch map[string]uint64         // highest desired epoch, by job ID
	starting    []*pb.Assignment          // tasks that this plan starts
	reuseFrom   map[string]string         // maps a new task to the parked task whose processes it inherits
	reusedBy    map[string]string         // inverse of reuseFrom
}

func (p *planner) buildIndexes() {
	p.byID = make(map[string]int, len(p.observed))
	for i, o := range p.observed {
		p.byID[taskID(o.Assignment)] = i
	}
	p.assigned = make(map[string]*pb.Assignment, len(p.desired.Assignments))
	p.newestEpoch = make(map[string]uint64, len(p.desired.Assignments))
	for _, a := range p.desired.Assignments {
		p.assigned[taskID(a)] = a
		job := a.GetTask().GetJobId()
		p.newestEpoch[job] = max(p.newestEpoch[job], a.GetTask().GetEpoch())
	}
}

func taskID(a *pb.Assignment) string { return a.GetTask().GetId() }

func (p *planner) addAction(a Action) { p.result.Actions = append(p.result.Actions, a) }

// planStops stops tasks that should not run, kills tasks whose grace period has expired, and
// releases held tasks.
func (p *planner) planStops() {
	departure := p.desired.Departure
	for _, o := range p.observed {
		switch o.Phase {
		case Starting, Ready, Running:
			if departure.isAnnounced() {
				p.planDepartingTask(o)
				continue
			}
			if p.tryParkInsteadOfStop(o) {
				continue
			}
			if reason := p.stopReason(o); reason != "" {
				p.stop(o, reason)
			} else if o.Phase == Ready && !o.Released {
				p.planHeldTask(o)
			}
		case Ended:
			p.planKillParked(o)
		case Stopping:
			if o.Killed {
				continue
			}
			if due := p.killTime(o, o.StopAt); !p.now.Before(due) {
				p.addAction(Action{Kind: Kill, TaskID: taskID(o.Assignment)})
			} else {
				p.replanAt(due)
			}
		}
	}
}

// stop stops a task and schedules the fallback kill. A task that ignores the stop causes no further
// event, so nothing else would call Plan again.
func (p *planner) stop(o ObservedTask, reason string) {
	p.addAction(Action{Kind: Stop, TaskID: taskID(o.Assignment), Reason: reason})
	p.replanAt(p.killTime(o, p.now))
}

// killTime returns when the agent kills a task that it stopped at stopAt.
func (p *planner) killTime(o ObservedTask, stopAt time.Time) time.Time {
	due := stopAt.Add(gracePeriod(o.Assignment) + KillMargin)
	if departure := p.desired.Departure; departure.isAnnounced() && departure.KillAt.Before(due) {
		return departure.KillAt
	}
	return due
}

// planDepartingTask stops a task of a departing host. The stop normally comes from the servers, which
// stop all ranks of the job together.
func (p *planner) planDepartingTask(o ObservedTask) {
	departure := p.desired.Departure
	if p.stopReason(o) == "" && p.now.Before(departure.StopAt) {
		p.replanAt(departure.StopAt)
		return
	}
	p.stop(o, departureReason)
}

// replanAt lowers NextDeadline to at.
func (p *planner) replanAt(at time.Time) {
	if p.result.NextDeadline.IsZero() || at.Before(p.result.NextDeadline) {
		p.result.NextDeadline = at
	}
}

// isReleased reports whether the task is assigned and no longer held by the servers.
func (p *planner) isReleased(id string) bool {
	a, found := p.assigned[id]
	return found && !a.GetHold()
}

// planHeldTask releases a ready task once the servers no longer hold it. It stops the task after
// GangHoldTimeout without server contact, because the rest of the gang may have started.
func (p *planner) planHeldTask(o ObservedTask) {
	id := taskID(o.Assignment)
	if p.isReleased(id) {
		p.addAction(Action{Kind: Release, TaskID: id})
		return
	}
	if due := p.desired.LastServerContact.Add(GangHoldTimeout); p.now.Before(due) {
		p.replanAt(due)
		return
	}
	p.stop(o, fmt.Sprintf("the task was ready, but no server confirmed the start of the gang within %s", GangHoldTimeout))
}

// stopReason returns why a live task must be stopped, or "" if it should keep running. A task keeps
// running unless it is known to be unwanted, so losing the servers never stops a running task.
func (p *planner) stopReason(o ObservedTask) string {
	id := taskID(o.Assignment)
	a, found := p.assigned[id]
	switch {
	case found && a.GetTask().GetDesired() == pb.TaskDesired_TASK_DESIRED_STOP:
		return "the servers requested that the task stop"
	case found:
	case p.desired.Orphans[id]:
	case p.desired.Complete:
		return "the servers no longer have a record of the task"
	}
	job, epoch := o.Assignment.GetTask().GetJobId(), o.Assignment.GetTask().GetEpoch()
	if newest := p.newestEpoch[job]; newest > epoch {
		return fmt.Sprintf("attempt %d of job %s has replaced attempt %d", newest, job, epoch)
	}
	return ""
}

// gracePeriod returns the time between a task's stop signal and the kill.
func gracePeriod(a *pb.Assignment) time.Duration {
	const fallback = 10 * time.Second
	if ms := a.GetRole().GetGraceMs(); ms > 0 {
		return time.Duration(ms) * time.Millisecond
	}
	return fallback
}

// planStarts starts the desired tasks that have never been observed and are not blocked.
func (p *planner) planStarts() {
	for _, a := range p.desired.Assignments {
		id := taskID(a)
		if _, known := p.byID[id]; known || p.desired.Forget[id] {
			continue
		}
		if a.GetTask().GetDesired() == pb.TaskDesired_TASK_DESIRED_STOP {
			p.addAction(Action{Kind: SkipStart, TaskID: id, Assignment: a, Reason: "stopped before it was started"})
			continue
		}
		if p.desired.Departure.isAnnounced() {
			p.addAction(Action{Kind: SkipStart, TaskID: id, Assignment: a, Reason: departureReason})
			continue
		}
		if newer := p.supersedingEpoch(a); newer > 0 {
			reason := fmt.Sprintf("attempt %d of job %s has replaced attempt %d", newer, a.GetTask().GetJobId(), a.GetTask().GetEpoch())
			p.addAction(Action{Kind: SkipStart, TaskID: id, Assignment: a, Reason: reason})
			continue
		}
		if reason := p.startBlockedReason(a); reason != "" {
			p.result.PendingReasons[id] = reason
			continue
		}
		p.starting = append(p.starting, a)
		p.addAction(Action{Kind: Start, TaskID: id, Assignment: a, ReuseFrom: p.reuseFrom[id]})
	}
}

// supersedingEpoch returns the epoch of a newer desired or observed attempt of a's job, or 0 if
// there is none.
func (p *planner) supersedingEpoch(a *pb.Assignment) uint64 {
	newest := p.newestEpoch[a.GetTask().GetJobId()]
	for _, o := range p.observed {
		if o.Assignment.GetTask().GetJobId() == a.GetTask().GetJobId() {
			newest = max(newest, o.Assignment.GetTask().GetEpoch())
		}
	}
	if newest == a.GetTask().GetEpoch() {
		return 0
	}
	return newest
}

// startBlockedReason returns why a task cannot start yet, or "" if it can.
func (p *planner) startBlockedReason(a *pb.Assignment) string {
	if a.GetGangList() != nil {
		return "the list of the gang's ranks and checkpoint parts has not arrived yet"
	}
	exclusive := len(a.GetAllocation().GetDevices()) > 0 || len(a.GetAllocation().GetPorts()) > 0
	for _, id := range p.desired.Unjournaled {
		if exclusive || strings.HasPrefix(id, a.GetTask().GetJobId()+".") {
			return fmt.Sprintf("task %s has no journal entry and has not exited yet", id)
		}
	}
	shares := map[string]int32{}
	check := func(other *pb.Assignment) string {
		if a.GetTask().GetJobId() == other.GetTask().GetJobId() && a.GetTask().GetEpoch() > other.GetTask().GetEpoch() {
			return fmt.Sprintf("task %s of an earlier attempt has not exited yet", taskID(other))
		}
		if port := conflictingPort(a.GetAllocation(), other.GetAllocation()); port > 0 {
			return fmt.Sprintf("task %s is still using port %d", taskID(other), port)
		}
		for _, grant := range other.GetAllocation().GetDevices() {
			shares[grant.GetDeviceId()] += grant.GetShareMilli()
		}
		for _, grant := range a.GetAllocation().GetDevices() {
			if held := shares[grant.GetDeviceId()]; held > 0 && held+grant.GetShareMilli() > WholeDeviceMilli {
				return fmt.Sprintf("task %s is still using device %s", taskID(other), grant.GetDeviceId())
			}
		}
		return ""
	}
	for _, o := range p.observed {
		if o.Phase == Ended && (!o.Parked || p.isReusedBySameJob(o, a)) {
			continue
		}
		if reason := check(o.Assignment); reason != "" {
			return reason
		}
	}
	for _, other := range p.starting {
		if reason := check(other); reason != "" {
			return reason
		}
	}
	return ""
}

// conflictingPort returns a port that is in both allocations, or 0 if there is none.
func conflictingPort(a, b *pb.Allocation) int32 {
	for _, x := range a.GetPorts() {
		if slices.Contains(b.GetPorts(), x) {
			return x
		}
	}
	return 0
}

// isUnwanted reports whether a full desired state has arrived and does not include the task.
func (p *planner) isUnwanted(id string) bool {
	_, found := p.assigned[id]
	return p.desired.Complete && !found
}

// planReportsAndCleanup reports changed tasks and removes ended tasks that the servers have
// recorded.
func (p *planner) planReportsAndCleanup() {
	for _, o := range p.observed {
		id := taskID(o.Assignment)
		switch {
		case o.Phase == Ended && !o.Parked && (p.desired.Forget[id] || p.isUnwanted(id) && o.Acknowledged):
			p.addAction(Action{Kind: Clean, TaskID: id})
		case o.Unreported && (o.Phase > Ready || o.Phase == Ready && !o.Released && !p.isReleased(id)):
			p.addAction(Action{Kind: Report, TaskID: id})
		}
	}
}
