package reconcile

import (
	"fmt"
	"sort"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

var startTime = time.Unix(1_700_000_000, 0)

// parseAssignment builds an assignment from a description such as "a.e1.r0 stop hold dev=g1:500
// port=20001".
func parseAssignment(text string) *pb.Assignment {
	words := strings.Fields(text)
	a := &pb.Assignment{Task: &pb.Task{Id: words[0], Desired: pb.TaskDesired_TASK_DESIRED_RUN},
		Role: &pb.RoleSpec{GraceMs: 1000}, Allocation: &pb.Allocation{}}
	parts := strings.Split(words[0], ".")
	a.Task.JobId = parts[0]
	if _, err := fmt.Sscanf(parts[1], "e%d", &a.Task.Epoch); err != nil {
		panic(err)
	}
	for _, w := range words[1:] {
		key, value, _ := strings.Cut(w, "=")
		switch key {
		case "stop":
			a.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
		case "keep":
			a.Keep = true
		case "park":
			a.Task.Desired, a.Park = pb.TaskDesired_TASK_DESIRED_STOP, true
		case "run":
			a.Role.Command = []string{value}
		case "compact":
			a.GangList = &pb.GangListRef{}
		case "hold":
			a.Hold = true
		case "dev":
			id, share, _ := strings.Cut(value, ":")
			grant := &pb.DeviceGrant{DeviceId: id, ShareMilli: WholeDeviceMilli}
			if share != "" {
				if _, err := fmt.Sscan(share, &grant.ShareMilli); err != nil {
					panic(err)
				}
			}
			a.Allocation.Devices = append(a.Allocation.Devices, grant)
		case "port":
			var port int32
			if _, err := fmt.Sscan(value, &port); err != nil {
				panic(err)
			}
			a.Allocation.Ports = append(a.Allocation.Ports, port)
		}
	}
	return a
}

// parseObservedTask builds an observed task from a description such as "running! a.e1.r0 dev=g1". A
// "!" after the phase marks the task as unreported. Without it, the task's report is acknowledged.
func parseObservedTask(text string) ObservedTask {
	phase, rest, _ := strings.Cut(text, " ")
	o := ObservedTask{Assignment: parseAssignment(rest), Unreported: strings.HasSuffix(phase, "!")}
	o.Acknowledged = !o.Unreported
	for p := Adopting; p <= Ended; p++ {
		if p.String() == strings.TrimSuffix(phase, "!") {
			o.Phase = p
			if p == Stopping {
				o.StopAt = startTime
			}
			return o
		}
	}
	panic(phase)
}

func formatPlan(r PlanResult) string {
	var out []string
	for _, a := range r.Actions {
		out = append(out, a.Kind.String()+" "+a.TaskID)
	}
	waiting := []string{}
	for id, reason := range r.PendingReasons {
		waiting = append(waiting, "wait "+id+": "+reason)
	}
	sort.Strings(waiting)
	return strings.Join(append(out, waiting...), "\n")
}

func TestPlanChoosesActionsThatReachDesiredState(t *testing.T) {
	for _, c := range []struct {
		name    string
		unknown bool // no full desired state has arrived yet
		want    []string
		seen    []string
		forget  string
		strays  string
		at      time.Duration
		get     string
	}{
		{name: "nothing"},
		{name: "new task", want: []string{"a.e1.r0"}, get: "start a.e1.r0"},
		{name: "new tasks of a gang", want: []string{"a.e1.r0", "a.e1.r1"}, get: "start a.e1.r0\nstart a.e1.r1"},
		{name: "starting is not started again", want: []string{"a.e1.r0"}, seen: []string{"starting a.e1.r0"}},
		{name: "unproven is not started again", want: []string{"a.e1.r0"}, seen: []string{"unproven a.e1.r0"}},
		{name: "running is reported", want: []string{"a.e1.r0"}, seen: []string{"running! a.e1.r0"}, get: "report a.e1.r0"},
		{name: "ended is reported, not started", want: []string{"a.e1.r0"}, seen: []string{"ended! a.e1.r0"}, get: "report a.e1.r0"},
		{name: "acknowledged end stays until forgotten", want: []string{"a.e1.r0"}, seen: []string{"ended a.e1.r0"}},
		{name: "forgotten", seen: []string{"ended a.e1.r0"}, forget: "a.e1.r0", get: "clean a.e1.r0"},
		{name: "acknowledged end of an unknown task", seen: []string{"ended a.e1.r0"}, get: "clean a.e1.r0"},
		{name: "unacknowledged end of an unknown task", seen: []string{"ended! a.e1.r0"}, get: "report a.e1.r0"},
		{name: "acknowledged end before the servers are heard", unknown: true, seen: []string{"ended a.e1.r0"}},
		{name: "a running task is not forgotten", want: []string{"a.e1.r0"}, seen: []string{"running a.e1.r0"}, forget: "a.e1.r0"},
		{name: "forgotten is not started", want: []string{"a.e1.r0"}, forget: "a.e1.r0"},
		{name: "stop", want: []string{"a.e1.r0 stop"}, seen: []string{"running a.e1.r0"}, get: "stop a.e1.r0"},
		{name: "stop while starting", want: []string{"a.e1.r0 stop"}, seen: []string{"starting a.e1.r0"}, get: "stop a.e1.r0"},
		{name: "stop of what never started", want: []string{"a.e1.r0 stop"}, get: "void a.e1.r0"},
		{name: "stopping waits", want: []string{"a.e1.r0 stop"}, seen: []string{"stopping a.e1.r0"}, at: 5 * time.Second},
		{name: "kill after the grace", want: []string{"a.e1.r0 stop"}, seen: []string{"stopping a.e1.r0"}, at: 6 * time.Second, get: "kill a.e1.r0"},
		{name: "unknown to the servers", seen: []string{"running a.e1.r0"}, get: "stop a.e1.r0"},
		{name: "unknown to the servers, and left alone", strays: "a.e1.r0", seen: []string{"running a.e1.r0"}},
		{name: "left alone until a later attempt comes", strays: "a.e1.r0", want: []string{"a.e2.r0"}, seen: []string{"running a.e1.r0"},
			get: "stop a.e1.r0\nwait a.e2.r0: task a.e1.r0 of an earlier attempt has not exited yet"},
		{name: "servers not heard yet", unknown: true, seen: []string{"running a.e1.r0"}},
		{name: "older epoch is fenced first", want: []string{"a.e2.r0"}, seen: []string{"running a.e1.r0"},
			get: "stop a.e1.r0\nwait a.e2.r0: task a.e1.r0 of an earlier attempt has not exited yet"},
		{name: "older epoch wanted too", want: []string{"a.e1.r0", "a.e2.r0"}, seen: []string{"running a.e1.r0"},
			get: "stop a.e1.r0\nwait a.e2.r0: task a.e1.r0 of an earlier attempt has not exited yet"},
		{name: "unproven older epoch is waited for", want: []string{"a.e2.r0"}, seen: []string{"unproven a.e1.r0"},
			get: "wait a.e2.r0: task a.e1.r0 of an earlier attempt has not exited yet"},
		{name: "older epoch has ended", want: []string{"a.e2.r0"}, seen: []string{"ended a.e1.r0"}, get: "start a.e2.r0\nclean a.e1.r0"},
		{name: "older epoch never starts", want: []string{"a.e1.r0"}, seen: []string{"ended a.e2.r0"}, get: "void a.e1.r0\nclean a.e2.r0"},
		{name: "device held", want: []string{"a.e1.r0 stop dev=g", "b.e1.r0 dev=g"}, seen: []string{"stopping a.e1.r0 dev=g"},
			get: "wait b.e1.r0: task a.e1.r0 is still using device g"},
		{name: "shares fit", want: []string{"a.e1.r0 dev=g:400", "b.e1.r0 dev=g:600"}, seen: []string{"running a.e1.r0 dev=g:400"}, get: "start b.e1.r0"},
		{name: "shares do not fit", want: []string{"a.e1.r0 dev=g:500", "b.e1.r0 dev=g:600"},
			get: "start a.e1.r0\nwait b.e1.r0: task a.e1.r0 is still using device g"},
		{name: "held and ready", want: []string{"a.e1.r0 hold"}, seen: []string{"ready! a.e1.r0"}, get: "report a.e1.r0"},
		{name: "held, ready and reported", want: []string{"a.e1.r0 hold"}, seen: []string{"ready a.e1.r0"}},
		{name: "held no longer", want: []string{"a.e1.r0"}, seen: []string{"ready a.e1.r0"}, get: "begin a.e1.r0"},
		{name: "held no longer before it was ready", want: []string{"a.e1.r0"}, seen: []string{"starting a.e1.r0"}},
		{name: "ready only when held no longer", want: []string{"a.e1.r0"}, seen: []string{"ready! a.e1.r0"}, get: "begin a.e1.r0"},
		{name: "ready and to be stopped", want: []string{"a.e1.r0 stop"}, seen: []string{"ready a.e1.r0"}, get: "stop a.e1.r0"},
		{name: "ready and unknown to the servers", seen: []string{"ready a.e1.r0"}, get: "stop a.e1.r0"},
		{name: "ready before the servers are heard", unknown: true, seen: []string{"ready a.e1.r0"}},
		{name: "ready, and no server is heard any more", want: []string{"a.e1.r0 hold"}, seen: []string{"ready a.e1.r0"}, at: GangHoldTimeout, get: "stop a.e1.r0"},
		{name: "ready, and no server is heard after a restart", unknown: true, seen: []string{"ready a.e1.r0"}, at: GangHoldTimeout, get: "stop a.e1.r0"},
		{name: "running without a server", want: []string{"a.e1.r0"}, seen: []string{"running a.e1.r0"}, at: 100 * GangHoldTimeout},
		{name: "port held", want: []string{"b.e1.r0 port=7"}, seen: []string{"running a.e1.r0 port=7"},
			get: "stop a.e1.r0\nwait b.e1.r0: task a.e1.r0 is still using port 7"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := DesiredState{Complete: !c.unknown, LastServerContact: startTime, Forget: map[string]bool{c.forget: c.forget != ""}, Orphans: map[string]bool{c.strays: c.strays != ""}}
			for _, text := range c.want {
				w.Assignments = append(w.Assignments, parseAssignment(text))
			}
			var seen []ObservedTask
			for _, text := range c.seen {
				seen = append(seen, parseObservedTask(text))
			}
			if got := formatPlan(Plan(w, seen, startTime.Add(c.at))); got != c.get {
				t.Errorf("Plan() returned\n%s\nwant\n%s", got, c.get)
			}
		})
	}
}

func TestNextReconcileIsDueWhenGracePeriodEnds(t *testing.T) {
	r := Plan(DesiredState{Complete: true}, []ObservedTask{parseObservedTask("stopping a.e1.r0")}, startTime)
	if want := startTime.Add(time.Second + KillMargin); !r.NextDeadline.Equal(want) {
		t.Errorf("Plan() returned NextDeadline = %v, want %v", r.NextDeadline, want)
	}
}

func TestStopSchedulesFallbackKill(t *testing.T) {
	for name, desired := range map[string]DesiredState{
		"unassigned task": {Complete: true},
		"departing host":  {Departure: Departure{StopAt: startTime, KillAt: startTime.Add(time.Hour)}},
	} {
		r := Plan(desired, []ObservedTask{parseObservedTask("running a.e1.r0")}, startTime)
		if want := startTime.Add(time.Second + KillMargin); !r.NextDeadline.Equal(want) {
			t.Errorf("%s: Plan returned the deadline %v, want %v", name, r.NextDeadline, want)
		}
	}
}

func TestNextReconcileIsDueWhenGangStartWaitTimesOut(t *testing.T) {
	held := DesiredState{Complete: true, LastServerContact: startTime, Assignments: []*pb.Assignment{parseAssignment("a.e1.r0 hold")}}
	if r := Plan(held, []ObservedTask{parseObservedTask("ready a.e1.r0")}, startTime.Add(time.Second)); !r.NextDeadline.Equal(startTime.Add(GangHoldTimeout)) {
		t.Errorf("Plan() returned NextDeadline = %v, want %v", r.NextDeadline, startTime.Add(GangHoldTimeout))
	}
}

// nodeModel simulates a node whose agent executes the actions of Plan, and the servers that send it
// assignments.
type nodeModel struct {
	now     time.Time
	known   bool
	wanted  map[string]*pb.Assignment
	forget  map[string]bool
	seen    map[string]*ObservedTask
	starts  map[string]int
	running map[string]*pb.Assignment // tasks whose processes exist
	newest  map[string]uint64
}

var testDeviceIDs = []string{"g0", "g1"}

func (m *nodeModel) plan() PlanResult {
	w := DesiredState{Complete: m.known, Forget: m.forget, LastServerContact: m.now}
	for _, id := range sortedKeys(m.wanted) {
		w.Assignments = append(w.Assignments, m.wanted[id])
	}
	var seen []ObservedTask
	for _, id := range sortedKeys(m.seen) {
		seen = append(seen, *m.seen[id])
	}
	return Plan(w, seen, m.now)
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	sort.Strings(keys)
	return keys
}

// executePlan executes the planned actions, and fails the test if an action violates an invariant.
func (m *nodeModel) executePlan(t *rapid.T, r PlanResult) {
	for _, a := range r.Actions {
		o := m.seen[a.TaskID]
		switch a.Kind {
		case Start:
			m.starts[a.TaskID]++
			if m.starts[a.TaskID] > 1 {
				t.Fatalf("Plan() started task %s twice, want at most once", a.TaskID)
			}
			m.checkTaskMayStart(t, a.Assignment)
			m.seen[a.TaskID] = &ObservedTask{Assignment: a.Assignment, Phase: Starting}
			m.running[a.TaskID] = a.Assignment
		case SkipStart:
			if m.running[a.TaskID] != nil {
				t.Fatalf("Plan() returned SkipStart for the running task %s, want it only for tasks that never started", a.TaskID)
			}
			m.seen[a.TaskID] = &ObservedTask{Assignment: a.Assignment, Phase: Ended, Unreported: true}
		case Release:
			if m.wanted[a.TaskID].GetHold() || o.Phase != Ready || o.Released || m.running[a.TaskID] == nil {
				t.Fatalf("Plan() released task %s, want a release only for a ready task that is no longer held", a.TaskID)
			}
			o.Released = true
		case Stop:
			o.Phase, o.StopAt = Stopping, m.now
		case Kill:
			o.Killed = true
			m.endTask(a.TaskID)
		case Report:
			o.Unreported, o.Acknowledged = false, true
		case Clean:
			if m.running[a.TaskID] != nil {
				t.Fatalf("Plan() returned Clean for the running task %s, want it only for ended tasks", a.TaskID)
			}
			delete(m.seen, a.TaskID)
		}
	}
}

// checkTaskMayStart checks that starting a task violates neither attempt fencing nor the device
// allocations.
func (m *nodeModel) checkTaskMayStart(t *rapid.T, a *pb.Assignment) {
	held := map[string]int32{}
	for id, other := range m.running {
		if other.Task.JobId == a.Task.JobId && other.Task.Epoch != a.Task.Epoch {
			t.Fatalf("Plan() started task %s while %s of another attempt runs, want it to wait", a.Task.Id, id)
		}
		for _, g := range other.Allocation.Devices {
			held[g.DeviceId] += g.ShareMilli
		}
	}
	for _, g := range a.Allocation.Devices {
		if held[g.DeviceId]+g.ShareMilli > WholeDeviceMilli {
			t.Fatalf("Plan() started task %s on device %s with %d thousandths already allocated, want no oversubscription",
				a.Task.Id, g.DeviceId, held[g.DeviceId])
		}
	}
}

func (m *nodeModel) endTask(id string) {
	delete(m.running, id)
	if o := m.seen[id]; o != nil {
		o.Phase, o.Unreported, o.Acknowledged = Ended, true, false
	}
}

// applyRandomEvent applies one random event to the node.
func (m *nodeModel) applyRandomEvent(t *rapid.T) {
	job := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "job")
	switch rapid.IntRange(0, 7).Draw(t, "what") {
	case 0: // a new attempt is assigned
		m.newest[job]++
		dev := rapid.SampledFrom(testDeviceIDs).Draw(t, "device")
		share := rapid.SampledFrom([]string{"", ":400", ":600"}).Draw(t, "share")
		hold := rapid.SampledFrom([]string{"", " hold"}).Draw(t, "hold")
		for rank := range rapid.IntRange(1, 2).Draw(t, "ranks") {
			id := fmt.Sprintf("%s.e%d.r%d", job, m.newest[job], rank)
			m.wanted[id] = parseAssignment(id + " dev=" + dev + share + hold)
		}
	case 1: // all of the job's tasks are ordered to stop
		for id, a := range m.wanted {
			if a.Task.JobId == job {
				m.wanted[id] = parseAssignment(id + " stop")
				m.wanted[id].Allocation = a.Allocation
			}
		}
	case 2: // a task exits by itself
		for _, id := range sortedKeys(m.running) {
			if rapid.Bool().Draw(t, "ends") {
				m.endTask(id)
			}
		}
	case 3: // the servers acknowledge task exits
		for id, o := range m.seen {
			if o.Phase == Ended && !o.Unreported {
				m.forget[id] = true
				delete(m.wanted, id)
			}
		}
	case 4: // the agent restarts
		m.known = false
		for _, o := range m.seen {
			if o.Phase != Ended {
				o.Phase, o.StopAt, o.Killed = Adopting, time.Time{}, false
			} else {
				o.Unreported, o.Acknowledged = true, false
			}
		}
	case 5: // tasks of unknown state are found or confirmed gone
		for _, id := range sortedKeys(m.seen) {
			m.resolveTaskLiveness(id, rapid.Bool().Draw(t, "alive"))
		}
	case 6: // the session reconnects
		m.known = true
	case 7: // all ranks of an attempt are ready
		for id, a := range m.wanted {
			if a.Task.JobId == job {
				m.wanted[id] = proto.CloneOf(a)
				m.wanted[id].Hold = false
			}
		}
	}
}

func (m *nodeModel) resolveTaskLiveness(id string, alive bool) {
	o := m.seen[id]
	switch held := o.Assignment.GetHold() && !o.Released; {
	case o.Phase > Ready || o.Phase == Ready && held:
	case !alive || m.running[id] == nil:
		m.endTask(id)
	case held:
		o.Phase, o.Unreported = Ready, true
	default:
		o.Phase, o.Unreported = Running, true
	}
}

// TestPlanKeepsInvariantsInRandomHistories checks that no task starts twice, that every start
// respects fencing and device allocations, and that the node becomes empty when the desired state
// is empty.
func TestPlanKeepsInvariantsInRandomHistories(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &nodeModel{now: startTime, wanted: map[string]*pb.Assignment{}, forget: map[string]bool{}, seen: map[string]*ObservedTask{},
			starts: map[string]int{}, running: map[string]*pb.Assignment{}, newest: map[string]uint64{}}
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			m.applyRandomEvent(t)
			m.executePlan(t, m.plan())
			m.now = m.now.Add(time.Second)
		}
		m.known = true
		m.wanted = map[string]*pb.Assignment{}
		for range 4 {
			for id := range m.seen {
				m.resolveTaskLiveness(id, true)
			}
			m.executePlan(t, m.plan())
			m.now = m.now.Add(time.Minute)
			for id, o := range m.seen {
				if o.Phase == Ended && !o.Unreported {
					m.forget[id] = true
				}
			}
		}
		if len(m.seen) > 0 || len(m.running) > 0 {
			t.Fatalf("the drained node has %d observed and %d running tasks, want 0 and 0", len(m.seen), len(m.running))
		}
	})
}

func TestPlanIsDeterministic(t *testing.T) {
	w := DesiredState{Complete: true, Assignments: []*pb.Assignment{parseAssignment("a.e2.r0 dev=g"), parseAssignment("b.e1.r0 stop")}}
	seen := []ObservedTask{parseObservedTask("running! a.e1.r0 dev=g"), parseObservedTask("ended! c.e1.r0")}
	first := formatPlan(Plan(w, seen, startTime))
	for range 10 {
		if again := formatPlan(Plan(w, seen, startTime)); again != first {
			t.Fatalf("Plan() returned different results for the same input:\n%s\nand\n%s", first, again)
		}
	}
}

func TestTaskMissingFromJournalDelaysTasksThatMayConflict(t *testing.T) {
	for text, starts := range map[string]bool{"b.e1.r0 dev=g1:500": false, "b.e1.r0 port=20001": false, "a.e2.r0": false, "ab.e1.r0": true} {
		desired := DesiredState{Complete: true, Assignments: []*pb.Assignment{parseAssignment(text)}, Unjournaled: []string{"a.e1.r0"}}
		if got := Plan(desired, nil, startTime); (len(got.Actions) == 1) != starts {
			t.Errorf("Plan() for %q = %+v, want the task started: %v", text, got, starts)
		}
	}
}
