package liveness

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"llmos/agent"
	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/ganglease"
	pb "llmos/proto/llmos/v1"
)

const tickInterval = 125 * time.Millisecond

type fatalReporter interface {
	Fatalf(format string, args ...any)
}

// simulation simulates a gang, the cluster leader and the real state machine. They communicate over
// a network that delays, drops and reorders messages.
type simulation struct {
	t       fatalReporter
	rng     *rand.Rand
	now     time.Duration
	log     *fsm.FSM
	monitor *Monitor
	hosts   []*simulatedHost
	shims   []*simulatedShim
	faults  []injectedFault
	flying  []inflightMessage
	sent    int // number of datagrams and reports sent

	commands []*pb.Command // commands that are proposed but not yet committed
	commitAt time.Duration
	lostAt   time.Duration // the time at which the first rank was marked lost
}

type simulatedHost struct {
	id       string
	up, down []inflightMessage // messages in flight on the host's session, which preserves their order
}

type simulatedShim struct {
	*ganglease.Member // nil once the task has exited
	task              string
	host              int
	skew              time.Duration // offset of the host's clock
	tickAt            time.Duration
	end               pb.TaskState
}

type inflightMessage struct {
	at     time.Duration
	arrive func() bool // returns false if the message cannot be delivered yet
}

// injectedFault is a failure that affects a set of hosts for a period of time.
type injectedFault struct {
	Kind      string
	Hosts     uint // bitmask of host indexes
	From, For time.Duration
}

func (w *simulation) hasFault(kind string, h int) bool {
	return slices.ContainsFunc(w.faults, func(f injectedFault) bool {
		return f.Kind == kind && f.From <= w.now && w.now < f.From+f.For && (h < 0 || f.Hosts>>h&1 == 1)
	})
}

func (w *simulation) arePartitioned(a, b int) bool {
	return w.hasFault("alone", a) || w.hasFault("alone", b) || w.hasFault("rack", a) != w.hasFault("rack", b) || w.hasFault("no udp", a)
}

func (w *simulation) reachesServers(h int) bool {
	return !w.hasFault("alone", h) && !w.hasFault("rack", h) && !w.hasFault("stopped", h) && !w.hasFault("cut from servers", h) && !w.hasFault("no servers", -1)
}

func newSimulation(t fatalReporter, seed uint64, mode pb.LeaseMode, hosts, each int) *simulation {
	w := &simulation{t: t, rng: rand.New(rand.NewPCG(seed, 0)), now: time.Second, log: fsm.New()}
	w.applyCommands(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion}}}})
	gang := &pb.GangPlacement{JobId: "train-1", Epoch: 1}
	for h := range hosts {
		id := fmt.Sprintf("n-%d", h)
		w.hosts = append(w.hosts, &simulatedHost{id: id})
		w.applyCommands(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, Addr: id + ":7301",
			CpuMilli: 4000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20009}}}})
		for range each {
			s := &simulatedShim{task: fmt.Sprintf("train-1.e1.r%d", len(w.shims)), host: h, skew: time.Duration(h) * time.Hour}
			s.Member, s.tickAt = ganglease.NewMember(int32(len(w.shims)), w.now+s.skew), w.now+w.randomDuration(time.Second)
			w.shims, gang.Tasks = append(w.shims, s), append(gang.Tasks, &pb.TaskPlacement{NodeId: id})
		}
	}
	gang.Tasks[0].Ports = []int32{20000}
	w.applyCommands(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "r", User: "u", Spec: &pb.JobSpec{Name: "train", Kind: pb.JobKind_JOB_KIND_BATCH,
		Lease: mode, Roles: []*pb.RoleSpec{{Name: "w", Count: int32(hosts * each), Command: []string{"x"}, Resources: &pb.Resources{}}}}}}})
	w.applyCommands(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}})
	for _, s := range w.shims {
		w.reportTaskState(s, pb.TaskState_TASK_STATE_RUNNING)
	}
	w.startNewLeader()
	return w
}

func (w *simulation) startNewLeader() {
	w.monitor = NewMonitor(Timeouts{UnreachableAfter: 5 * time.Second, LostAfter: time.Minute}, w.now)
}

func (w *simulation) randomDuration(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(d)))
}

func (w *simulation) applyCommands(commands ...*pb.Command) {
	for _, r := range w.log.Apply(w.log.State().Index()+1, &pb.Entry{TimeMs: w.now.Milliseconds(), Commands: commands}) {
		if r.Fault != nil {
			w.t.Fatalf("Apply(%v) failed: %v", commands, r.Fault)
		}
	}
}

func (w *simulation) reportTaskState(s *simulatedShim, to pb.TaskState) {
	w.applyCommands(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: w.hosts[s.host].id,
		Reports: []*pb.TaskReport{{TaskId: s.task, Epoch: 1, State: to}}}}})
}

// arrivalTime returns a random arrival time for a message of host h.
func (w *simulation) arrivalTime(h int) time.Duration {
	if w.hasFault("slow", h) {
		return w.now + w.randomDuration(12*time.Second)
	}
	return w.now
}

// runUntil advances the simulation to the given time. At every tick, it checks that no rank that
// was marked lost still has a lease.
func (w *simulation) runUntil(until time.Duration) {
	for ; w.now < until; w.now += tickInterval {
		for _, s := range w.shims {
			w.tickShim(s)
		}
		due := w.flying
		w.flying = nil
		for _, f := range due {
			if f.at > w.now || !f.arrive() {
				w.flying = append(w.flying, f)
			}
		}
		w.tickLeader()
		for _, s := range w.shims {
			t := w.log.State().Task(s.task)
			if t.State == pb.TaskState_TASK_STATE_LOST && w.lostAt == 0 {
				w.lostAt = w.now
			}
			if s.Member != nil && strings.Contains(t.Reason, "the job's other nodes") && s.Deadline()+time.Second > w.now+s.skew {
				w.t.Fatalf("at %s, task %s is marked lost but has a lease until %s, want the lease expired for a second", w.now, s.task, s.Deadline()-s.skew)
			}
		}
	}
}

// tickShim simulates one tick of a shim and its agent.
func (w *simulation) tickShim(s *simulatedShim) {
	t := w.log.State().Task(s.task)
	switch {
	case w.hasFault("stopped", s.host):
	case s.Member == nil:
		if w.reachesServers(s.host) && state.IsTaskLive(t.State) {
			w.reportTaskState(s, s.end)
		}
	case w.hasFault("finishes", s.host):
		w.sendToPeers(s, s.Finish()...)
		s.Member, s.end = nil, pb.TaskState_TASK_STATE_SUCCEEDED
	case w.hasFault("fails", s.host):
		s.Member, s.end = nil, pb.TaskState_TASK_STATE_FAILED
	case t.Desired == pb.TaskDesired_TASK_DESIRED_STOP && t.State != pb.TaskState_TASK_STATE_LOST && w.reachesServers(s.host) && !w.hasFault("lingers", s.host):
		s.Member, s.end = nil, pb.TaskState_TASK_STATE_STOPPED
	case w.now >= s.tickAt:
		messages, report, next := s.Tick(w.now + s.skew)
		s.tickAt = next - s.skew
		if w.sendToPeers(s, messages...); report != nil {
			w.sendLeaseReport(s, agent.LeaseReportToProto(s.task, 1, *report))
		}
	}
}

func (w *simulation) sendToPeers(from *simulatedShim, messages ...ganglease.Message) {
	for _, message := range messages {
		w.sent++
		to := w.shims[message.To]
		if w.arePartitioned(from.host, to.host) {
			continue
		}
		w.flying = append(w.flying, inflightMessage{w.arrivalTime(from.host), func() bool {
			if w.hasFault("stopped", to.host) {
				return false // The datagram stays in the socket buffer.
			}
			if to.Member != nil {
				if answer, ok := to.HandleMessage(message, w.now+to.skew); ok {
					w.sendToPeers(to, answer)
				}
				to.tickAt = w.now
			}
			return true
		}})
	}
}

func (w *simulation) sendLeaseReport(s *simulatedShim, r *pb.LeaseReport) {
	w.sent++
	h := w.hosts[s.host]
	h.up = append(h.up, inflightMessage{w.arrivalTime(s.host), func() bool {
		o := w.monitor.HandleLeaseReport(w.log.State(), h.id, r, w.now)
		h.down = append(h.down, inflightMessage{w.arrivalTime(s.host), func() bool {
			if s.Member != nil && o != nil {
				s.ApplyOrder(agent.LeaseOrderFromProto(o), w.now+s.skew)
				s.tickAt = w.now
			}
			return true
		}})
		return true
	}})
}

// tickLeader simulates one tick of the leader. The proposals of a failed leader may be committed
// before the next leader starts.
func (w *simulation) tickLeader() {
	if w.hasFault("no servers", -1) {
		if w.rng.IntN(2) == 0 {
			w.applyCommands(w.commands...)
		}
		w.commands = nil
		w.startNewLeader()
	}
	for i, h := range w.hosts {
		if !w.reachesServers(i) {
			h.up, h.down = nil, nil
			continue
		}
		if !w.hasFault("slow", i) {
			w.monitor.RecordHeartbeat(h.id, w.now)
		}
		for _, queue := range []*[]inflightMessage{&h.up, &h.down} {
			for ; len(*queue) > 0 && (*queue)[0].at <= w.now; *queue = (*queue)[1:] {
				(*queue)[0].arrive()
			}
		}
	}
	if len(w.commands) > 0 {
		if w.now >= w.commitAt {
			w.applyCommands(w.commands...)
			w.commands = nil
		}
		return
	}
	st := w.log.State()
	for i, h := range w.hosts {
		found, _ := w.monitor.EvaluateNode(st, st.Node(h.id), w.reachesServers(i), w.now)
		w.commands = append(w.commands, found...)
	}
	if at := w.monitor.NextLeaseCheck(); at > 0 && at <= w.now {
		w.commands = append(w.commands, w.monitor.ExpireLeases(st, w.now)...)
	}
	if w.commitAt = w.now; w.hasFault("slow log", -1) {
		w.commitAt += w.randomDuration(15 * time.Second)
	}
}

func (w *simulation) leaseEvents() (all []string) {
	for _, e := range w.log.State().JobEvents("train-1") {
		if strings.HasPrefix(e.Kind, "lease.") {
			all = append(all, e.Message)
		}
	}
	return all
}

func (w *simulation) explainJob() string {
	x := w.monitor.Explain(w.log.State(), w.log.State().Job("train-1"), w.now)
	return x.GetReason() + " / " + x.GetRemedy()
}
