package serving_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

const (
	worldStart = 1_700_000_000_000
	worldTick  = 250 * time.Millisecond
	lostAfter  = time.Minute
)

// temper describes how the replicas of a revision behave.
type temper struct {
	start   time.Duration // time until a replica is ready; 0 means never
	crash   time.Duration // time until a replica crashes; 0 means never
	fails   float64       // fraction of requests that fail
	latency time.Duration // time to first byte
}

// world simulates a service with a few nodes, gateways and requests. It applies the Reconciler's
// decisions with a simplified model of the state machine.
type world struct {
	service  *serving.Reconciler
	traffic  *serving.TrafficTable
	job      *pb.Job
	replicas []*sim // replicas that have not finished
	past     []*pb.Job
	tempers  map[uint64]temper // keyed by revision
	silent   map[int]time.Duration
	nodes    int
	slots    int // number of replicas that fit on each node
	gateways []*door
	draw     *rand.Rand
	rate     float64 // requests per second
	takes    time.Duration
	now      time.Duration
	index    uint64
	look     time.Duration // time of the next reconciliation; 0 means at the next change
	changed  bool
	told     []string

	cut, failed, answered int // numbers of interrupted, failed and successful requests
}

// sim is a simulated replica.
type sim struct {
	job    *pb.Job
	node   int // -1 while the replica is pending
	placed time.Duration
}

// door is a simulated gateway. Its routes can lag behind the world's state.
type door struct {
	id       string
	index    uint64
	takes    []string // IDs of the replicas in its routes
	requests []request
	waiting  int
	seq      uint64
	replicas map[string]*pb.ReplicaTraffic
	arrived  int64
	silent   bool // true if the gateway cannot reach the leader
}

type request struct {
	replica string
	until   time.Duration
}

func newWorld(spec *pb.ServiceSpec, nodes, slots int, seed uint64) *world {
	w := &world{nodes: nodes, slots: slots, draw: rand.New(rand.NewPCG(seed, 7)), takes: 3 * time.Second, silent: map[int]time.Duration{},
		tempers: map[uint64]temper{1: {start: 5 * time.Second, latency: 200 * time.Millisecond}}, index: 1, changed: true}
	w.job = &pb.Job{Id: "chat-1", State: pb.JobState_JOB_STATE_RUNNING, Spec: &pb.JobSpec{Service: spec},
		Serving: &pb.ServiceStatus{Replicas: spec.ReplicasMin, Revision: 1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE}}
	w.lead()
	return w
}

// lead simulates a leader change. The new leader has only the replicated state.
func (w *world) lead() {
	w.service, w.traffic, w.changed = serving.NewReconciler(), serving.NewTrafficTable(w.now), true
}

func (w *world) ms() int64 { return worldStart + w.now.Milliseconds() }

func (w *world) say(format string, args ...any) {
	w.told = append(w.told, fmt.Sprintf("%6s ", w.now)+fmt.Sprintf(format, args...))
}

// revise adds a revision whose replicas behave as t describes.
func (w *world) revise(t temper) {
	v := w.job.Serving
	if v.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE || v.Previous == nil {
		v.Previous, v.PreviousRevision = w.job.Spec, v.Revision
	}
	v.Revision++
	v.Rollout, v.RolloutSinceMs = pb.RolloutState_ROLLOUT_STATE_ROLLING, w.ms()
	if w.job.Spec.Service.Rollout.GetCanary() > 0 {
		v.Rollout = pb.RolloutState_ROLLOUT_STATE_CANARY
	}
	w.tempers[v.Revision] = t
	w.index++
	w.changed = true
}

// pass advances the simulation by d.
func (w *world) pass(d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.now += worldTick
		w.live()
		w.place()
		w.serve()
		for w.changed || (w.look > 0 && w.look <= w.now) {
			w.changed = false
			w.decide()
		}
	}
}

func (w *world) scene() *serving.ServiceSnapshot {
	snapshot := &serving.ServiceSnapshot{Job: w.job, Finished: w.past, Traffic: w.traffic, Now: w.now, NowMS: w.ms(), NodesFreed: func(string) int { return 0 }}
	for _, r := range w.replicas {
		one := serving.Replica{Job: r.job}
		if r.node >= 0 {
			one.PlacedMS = worldStart + r.placed.Milliseconds()
			_, one.Unreachable = w.silent[r.node]
		}
		snapshot.Replicas = append(snapshot.Replicas, one)
	}
	return snapshot
}

func (w *world) decide() {
	change, duplicate := w.service.Decide(w.scene())
	w.look = 0
	if duplicate > 0 {
		w.look = w.now + duplicate
	}
	if change != nil {
		w.apply(change)
	}
}

// why logs the Reconciler's explanation of the service's state.
func (w *world) why() {
	x := w.service.Explain(w.scene(), func(string) *pb.Explanation { return &pb.Explanation{Reason: "no device is free"} }, func(string) bool { return true })
	w.say("%s (%s)", x.Reason, x.Remedy)
	for _, d := range x.Details {
		w.say("  %s", d)
	}
}

func (w *world) apply(c *pb.ChangeReplicas) {
	w.index++
	w.changed = true
	v := w.job.Serving
	text := ""
	if c.Back {
		was := v.PreviousRevision
		v.FailedRevision, v.Revision, v.Previous, v.PreviousRevision = v.Revision, v.Revision+1, nil, 0
		v.Rollout, v.RolloutSinceMs = pb.RolloutState_ROLLOUT_STATE_ROLLING, w.ms()
		w.tempers[v.Revision] = w.tempers[was]
		for _, r := range w.replicas {
			if r.job.Replica.Revision == was {
				r.job.Replica.Revision = v.Revision
			}
		}
		text += fmt.Sprintf(" back to revision %d as %d;", was, v.Revision)
	}
	for _, id := range c.Retire {
		r := w.find(id)
		r.job.Replica.RetireMs, r.job.Replica.RetireIndex = w.ms(), w.index
		text += " retire " + id + ";"
	}
	for _, id := range c.Stop {
		w.find(id).job.StopRequested = true
		w.end(w.find(id), pb.JobState_JOB_STATE_CANCELLED, "asked")
		text += " stop " + id + ";"
	}
	if c.Replicas >= 0 {
		text += fmt.Sprintf(" %d wanted instead of %d;", c.Replicas, v.Replicas)
		v.Replicas = c.Replicas
	}
	if c.Rollout != pb.RolloutState_ROLLOUT_STATE_UNSPECIFIED {
		v.Rollout = c.Rollout
		text += " " + c.Rollout.String()[len("ROLLOUT_STATE_"):] + ";"
	}
	for _, start := range []struct {
		n        int32
		revision uint64
	}{{c.Start, v.Revision}, {c.StartPrevious, v.PreviousRevision}} {
		for range start.n {
			id := fmt.Sprintf("chat-1_%d", w.job.Copies)
			w.job.Copies++
			w.replicas = append(w.replicas, &sim{node: -1, job: &pb.Job{Id: id, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: w.index, SubmitOrdinal: uint32(w.job.Copies),
				Replica: &pb.ReplicaStatus{Revision: start.revision}}})
			text += fmt.Sprintf(" start %s of revision %d;", id, start.revision)
		}
	}
	if c.Reason != "" {
		v.Reason = c.Reason
		text += " because " + c.Reason
	}
	w.say("%s", text[1:])
}

func (w *world) find(id string) *sim {
	for _, r := range w.replicas {
		if r.job.Id == id {
			return r
		}
	}
	panic("no replica " + id)
}

// end removes a replica and its in-flight requests.
func (w *world) end(r *sim, as pb.JobState, reason string) {
	for _, g := range w.gateways {
		g.requests = slices.DeleteFunc(g.requests, func(q request) bool {
			if q.replica != r.job.Id {
				return false
			}
			if _, silent := w.silent[r.node]; as == pb.JobState_JOB_STATE_CANCELLED && !silent {
				w.cut++
			}
			return true
		})
	}
	r.job.State, r.job.FinishedMs, r.job.Reason = as, w.ms(), reason
	w.replicas = slices.DeleteFunc(w.replicas, func(o *sim) bool { return o == r })
	w.past = append(w.past, r.job)
	w.past = w.past[max(0, len(w.past)-20):]
	w.index++
	w.changed = true
}

// live advances each replica by one tick, in which it may become ready, crash or be lost.
func (w *world) live() {
	for _, r := range slices.Clone(w.replicas) {
		since, silent := w.silent[r.node]
		t := w.tempers[r.job.Replica.Revision]
		switch {
		case r.node < 0:
		case silent:
			if w.now-since >= lostAfter { // The replica is lost, and its job becomes pending again.
				r.node, r.job.State, r.job.Replica.Ready = -1, pb.JobState_JOB_STATE_PENDING, false
				w.index++
				w.changed = true
			}
		case t.crash > 0 && w.now-r.placed >= t.crash:
			w.say("%s crashes", r.job.Id)
			w.end(r, pb.JobState_JOB_STATE_FAILED, "exit code 1")
		case t.start > 0 && !r.job.Replica.Ready && w.now-r.placed >= t.start:
			r.job.Replica.Ready, r.job.Replica.ReadyMs = true, w.ms()
			w.index++
			w.changed = true
		}
	}
}

// place assigns each pending replica to the least loaded reachable node.
func (w *world) place() {
	for _, r := range w.replicas {
		if r.node >= 0 {
			continue
		}
		held := make([]int, w.nodes)
		for _, o := range w.replicas {
			if o.node >= 0 {
				held[o.node]++
			}
		}
		best := -1
		for n := range held {
			if _, silent := w.silent[n]; !silent && held[n] < w.slots && (best < 0 || held[n] < held[best]) {
				best = n
			}
		}
		if best < 0 {
			return
		}
		r.node, r.placed, r.job.State, r.job.StartedMs = best, w.now, pb.JobState_JOB_STATE_RUNNING, w.ms()
		w.changed = true
	}
}

// ready returns the number of replicas that accept requests.
func (w *world) ready() int {
	n := 0
	for _, r := range w.replicas {
		if _, silent := w.silent[r.node]; r.job.Replica.Ready && r.job.Replica.RetireMs == 0 && !silent {
			n++
		}
	}
	return n
}
