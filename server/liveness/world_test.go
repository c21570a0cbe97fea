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

const beat = 125 * time.Millisecond

type failer interface {
	Fatalf(format string, args ...any)
}

// world simulates a gang, the cluster leader and the real state machine. They communicate over a
// network that delays, drops and reorders messages.
type world struct {
	t      failer
	rng    *rand.Rand
	now    time.Duration
	log    *fsm.FSM
	watch  *Monitor
	hosts  []*host
	shims  []*shim
	faults []fault
	flying []flight
	sent   int // number of datagrams and reports sent

	commands []*pb.Command // commands that are proposed but not yet committed
	commitAt time.Duration
	lostAt   time.Duration // the time at which the first rank was marked lost
}

type host struct {
	id       string
	up, down []flight // messages in flight on the host's session, which preserves their order
}

type shim struct {
	*ganglease.Member // nil once the task has exited
	task              string
	host              int
	skew              time.Duration // offset of the host's clock
	tickAt            time.Duration
	end               pb.TaskState
}

type flight struct {
	at     time.Duration
	arrive func() bool // returns false if the message cannot be delivered yet
}

// fault is a failure that affects a set of hosts for a period of time.
type fault struct {
	Kind      string
	Hosts     uint // bitmask of host indexes
	From, For time.Duration
}

func (w *world) has(kind string, h int) bool {
	return slices.ContainsFunc(w.faults, func(f fault) bool {
		return f.Kind == kind && f.From <= w.now && w.now < f.From+f.For && (h < 0 || f.Hosts>>h&1 == 1)
	})
}

func (w *world) parted(a, b int) bool {
	return w.has("alone", a) || w.has("alone", b) || w.has("rack", a) != w.has("rack", b) || w.has("no udp", a)
}

func (w *world) connected(h int) bool {
	return !w.has("alone", h) && !w.has("rack", h) && !w.has("stopped", h) && !w.has("cut from servers", h) && !w.has("no servers", -1)
}

func newWorld(t failer, seed uint64, mode pb.LeaseMode, hosts, each int) *world {
	w := &world{t: t, rng: rand.New(rand.NewPCG(seed, 0)), now: time.Second, log: fsm.New()}
	w.apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion}}}})
	gang := &pb.GangPlacement{JobId: "train-1", Epoch: 1}
	for h := range hosts {
		id := fmt.Sprintf("n-%d", h)
		w.hosts = append(w.hosts, &host{id: id})
		w.apply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, Addr: id + ":7301",
			CpuMilli: 4000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20009}}}})
		for range each {
			s := &shim{task: fmt.Sprintf("train-1.e1.r%d", len(w.shims)), host: h, skew: time.Duration(h) * time.Hour}
			s.Member, s.tickAt = ganglease.NewMember(int32(len(w.shims)), w.now+s.skew), w.now+w.within(time.Second)
			w.shims, gang.Tasks = append(w.shims, s), append(gang.Tasks, &pb.TaskPlacement{NodeId: id})
		}
	}
	gang.Tasks[0].Ports = []int32{20000}
	w.apply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "r", User: "u", Spec: &pb.JobSpec{Name: "train", Kind: pb.JobKind_JOB_KIND_BATCH,
		Lease: mode, Roles: []*pb.RoleSpec{{Name: "w", Count: int32(hosts * each), Command: []string{"x"}, Resources: &pb.Resources{}}}}}}})
	w.apply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}})
	for _, s := range w.shims {
		w.report(s, pb.TaskState_TASK_STATE_RUNNING)
	}
	w.lead()
	return w
}

func (w *world) lead() {
	w.watch = NewMonitor(Timeouts{UnreachableAfter: 5 * time.Second, LostAfter: time.Minute}, w.now)
}

func (w *world) within(d time.Duration) time.Duration { return time.Duration(w.rng.Int64N(int64(d))) }

func (w *world) apply(commands ...*pb.Command) {
	for _, r := range w.log.Apply(w.log.State().Index()+1, &pb.Entry{TimeMs: w.now.Milliseconds(), Commands: commands}) {
		if r.Fault != nil {
			w.t.Fatalf("%v: %v", commands, r.Fault)
		}
	}
}

func (w *world) report(s *shim, to pb.TaskState) {
	w.apply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: w.hosts[s.host].id,
		Reports: []*pb.TaskReport{{TaskId: s.task, Epoch: 1, State: to}}}}})
}

// delay returns a random arrival time for a message of host h.
func (w *world) delay(h int) time.Duration {
	if w.has("slow", h) {
		return w.now + w.within(12*time.Second)
	}
	return w.now
}

// run advances the simulation to the given time. At every tick, it checks that no rank that was
// marked lost still has a lease.
func (w *world) run(until time.Duration) {
	for ; w.now < until; w.now += beat {
		for _, s := range w.shims {
			w.live(s)
		}
		due := w.flying
		w.flying = nil
		for _, f := range due {
			if f.at > w.now || !f.arrive() {
				w.flying = append(w.flying, f)
			}
		}
		w.serve()
		for _, s := range w.shims {
			t := w.log.State().Task(s.task)
			if t.State == pb.TaskState_TASK_STATE_LOST && w.lostAt == 0 {
				w.lostAt = w.now
			}
			if s.Member != nil && strings.Contains(t.Reason, "the job's other nodes") && s.Deadline()+time.Second > w.now+s.skew {
				w.t.Fatalf("at %s %s is replaced, and has a lease until %s", w.now, s.task, s.Deadline()-s.skew)
			}
		}
	}
}

// live simulates one tick of a shim and its agent.
func (w *world) live(s *shim) {
	t := w.log.State().Task(s.task)
	switch {
	case w.has("stopped", s.host):
	case s.Member == nil:
		if w.connected(s.host) && state.IsTaskLive(t.State) {
			w.report(s, s.end)
		}
	case w.has("finishes", s.host):
		w.send(s, s.Finish()...)
		s.Member, s.end = nil, pb.TaskState_TASK_STATE_SUCCEEDED
	case w.has("fails", s.host):
		s.Member, s.end = nil, pb.TaskState_TASK_STATE_FAILED
	case t.Desired == pb.TaskDesired_TASK_DESIRED_STOP && t.State != pb.TaskState_TASK_STATE_LOST && w.connected(s.host) && !w.has("lingers", s.host):
		s.Member, s.end = nil, pb.TaskState_TASK_STATE_STOPPED
	case w.now >= s.tickAt:
		words, report, next := s.Tick(w.now + s.skew)
		s.tickAt = next - s.skew
		if w.send(s, words...); report != nil {
			w.tell(s, agent.LeaseReportToProto(s.task, 1, *report))
		}
	}
}

func (w *world) send(from *shim, words ...ganglease.Message) {
	for _, word := range words {
		w.sent++
		to := w.shims[word.To]
		if w.parted(from.host, to.host) {
			continue
		}
		w.flying = append(w.flying, flight{w.delay(from.host), func() bool {
			if w.has("stopped", to.host) {
				return false // The datagram stays in the socket buffer.
			}
			if to.Member != nil {
				if answer, ok := to.HandleMessage(word, w.now+to.skew); ok {
					w.send(to, answer)
				}
				to.tickAt = w.now
			}
			return true
		}})
	}
}

func (w *world) tell(s *shim, r *pb.LeaseReport) {
	w.sent++
	h := w.hosts[s.host]
	h.up = append(h.up, flight{w.delay(s.host), func() bool {
		o := w.watch.HandleLeaseReport(w.log.State(), h.id, r, w.now)
		h.down = append(h.down, flight{w.delay(s.host), func() bool {
			if s.Member != nil && o != nil {
				s.ApplyOrder(agent.LeaseOrderFromProto(o), w.now+s.skew)
				s.tickAt = w.now
			}
			return true
		}})
		return true
	}})
}

// serve simulates one tick of the leader. The proposals of a failed leader may be committed before
// the next leader starts.
func (w *world) serve() {
	if w.has("no servers", -1) {
		if w.rng.IntN(2) == 0 {
			w.apply(w.commands...)
		}
		w.commands = nil
		w.lead()
	}
	for i, h := range w.hosts {
		if !w.connected(i) {
			h.up, h.down = nil, nil
			continue
		}
		if !w.has("slow", i) {
			w.watch.RecordHeartbeat(h.id, w.now)
		}
		for _, queue := range []*[]flight{&h.up, &h.down} {
			for ; len(*queue) > 0 && (*queue)[0].at <= w.now; *queue = (*queue)[1:] {
				(*queue)[0].arrive()
			}
		}
	}
	if len(w.commands) > 0 {
		if w.now >= w.commitAt {
			w.apply(w.commands...)
			w.commands = nil
		}
		return
	}
	st := w.log.State()
	for i, h := range w.hosts {
		found, _ := w.watch.EvaluateNode(st, st.Node(h.id), w.connected(i), w.now)
		w.commands = append(w.commands, found...)
	}
	if at := w.watch.NextLeaseCheck(); at > 0 && at <= w.now {
		w.commands = append(w.commands, w.watch.ExpireLeases(st, w.now)...)
	}
	if w.commitAt = w.now; w.has("slow log", -1) {
		w.commitAt += w.within(15 * time.Second)
	}
}

func (w *world) events() (all []string) {
	for _, e := range w.log.State().JobEvents("train-1") {
		if strings.HasPrefix(e.Kind, "lease.") {
			all = append(all, e.Message)
		}
	}
	return all
}

func (w *world) why() string {
	x := w.watch.Explain(w.log.State(), w.log.State().Job("train-1"), w.now)
	return x.GetReason() + " / " + x.GetRemedy()
}
