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
	simStartMS         = 1_700_000_000_000
	simTick            = 250 * time.Millisecond
	replicaLostTimeout = time.Minute
)

// replicaBehavior describes how the replicas of a revision behave.
type replicaBehavior struct {
	start   time.Duration // time until a replica is ready; 0 means never
	crash   time.Duration // time until a replica crashes; 0 means never
	fails   float64       // fraction of requests that fail
	latency time.Duration // time to first byte
	slots   int           // slots that a replica occupies on its node; 0 means 1
}

// serviceSim simulates a service with a few nodes, gateways and requests. It applies the
// Reconciler's decisions with a simplified model of the state machine.
type serviceSim struct {
	shortfall *serving.Shortfall // the result of every forecast

	service       *serving.Reconciler
	traffic       *serving.TrafficTable
	job           *pb.Job
	replicas      []*simReplica // replicas that have not finished
	past          []*pb.Job
	behaviors     map[uint64]replicaBehavior // keyed by revision
	silent        map[int]time.Duration
	nodes         int
	slots         int // number of replicas that fit on each node
	limit         int // slots that the queue may use; 0 means no limit
	gateways      []*simGateway
	draw          *rand.Rand
	rate          float64 // requests per second
	takes         time.Duration
	now           time.Duration
	index         uint64
	nextReconcile time.Duration // time of the next reconciliation; 0 means at the next change
	changed       bool
	events        []string

	cut, failed, answered int // numbers of interrupted, failed and successful requests
}

// simReplica is a simulated replica.
type simReplica struct {
	job    *pb.Job
	node   int // -1 while the replica is pending
	placed time.Duration
}

// simGateway is a simulated gateway. Its routes can lag behind the service's state.
type simGateway struct {
	id       string
	index    uint64
	takes    []string // IDs of the replicas in its routes
	requests []simRequest
	waiting  int
	seq      uint64
	replicas map[string]*pb.ReplicaTraffic
	arrived  int64
	silent   bool // true if the gateway cannot reach the leader
}

type simRequest struct {
	replica string
	until   time.Duration
}

func newServiceSim(spec *pb.ServiceSpec, nodes, slots int, seed uint64) *serviceSim {
	w := &serviceSim{nodes: nodes, slots: slots, draw: rand.New(rand.NewPCG(seed, 7)), takes: 3 * time.Second, silent: map[int]time.Duration{},
		behaviors: map[uint64]replicaBehavior{1: {start: 5 * time.Second, latency: 200 * time.Millisecond}}, index: 1, changed: true}
	w.job = &pb.Job{Id: "chat-1", State: pb.JobState_JOB_STATE_RUNNING, Spec: &pb.JobSpec{Service: spec},
		Serving: &pb.ServiceStatus{Replicas: spec.ReplicasMin, Revision: 1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE}}
	w.changeLeader()
	return w
}

// changeLeader simulates a leader change. The new leader has only the replicated state.
func (w *serviceSim) changeLeader() {
	w.service, w.traffic, w.changed = serving.NewReconciler(), serving.NewTrafficTable(w.now), true
}

func (w *serviceSim) nowMS() int64 { return simStartMS + w.now.Milliseconds() }

func (w *serviceSim) logEvent(format string, args ...any) {
	w.events = append(w.events, fmt.Sprintf("%6s ", w.now)+fmt.Sprintf(format, args...))
}

// addRevision adds a revision whose replicas behave as t describes.
func (w *serviceSim) addRevision(t replicaBehavior) {
	v := w.job.Serving
	if v.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE || v.Previous == nil {
		v.Previous, v.PreviousRevision = w.job.Spec, v.Revision
	}
	v.Revision++
	v.Rollout, v.RolloutSinceMs = pb.RolloutState_ROLLOUT_STATE_ROLLING, w.nowMS()
	if w.job.Spec.Service.Rollout.GetCanary() > 0 {
		v.Rollout = pb.RolloutState_ROLLOUT_STATE_CANARY
	}
	w.behaviors[v.Revision] = t
	w.index++
	w.changed = true
}

// advanceTime advances the simulation by d.
func (w *serviceSim) advanceTime(d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.now += simTick
		w.advanceReplicas()
		w.placeReplicas()
		w.simulateTraffic()
		for w.changed || (w.nextReconcile > 0 && w.nextReconcile <= w.now) {
			w.changed = false
			w.reconcile()
		}
	}
}

func (w *serviceSim) serviceSnapshot() *serving.ServiceSnapshot {
	snapshot := &serving.ServiceSnapshot{Job: w.job, Finished: w.past, Traffic: w.traffic, Now: w.now, NowMS: w.nowMS(), NodesFreed: func(string) int { return 0 }}
	snapshot.PredictShortfall = func() *serving.Shortfall { return w.shortfall }
	snapshot.NewFitCheck = func() serving.FitCheck {
		return func(ended []string) bool { return w.findNode(w.job.Serving.Revision, ended) >= 0 }
	}
	for _, r := range w.replicas {
		one := serving.Replica{Job: r.job}
		if r.node >= 0 {
			one.PlacedMS = simStartMS + r.placed.Milliseconds()
			_, one.Unreachable = w.silent[r.node]
		}
		snapshot.Replicas = append(snapshot.Replicas, one)
	}
	return snapshot
}

func (w *serviceSim) reconcile() {
	change, duplicate := w.service.Decide(w.serviceSnapshot())
	w.nextReconcile = 0
	if duplicate > 0 {
		w.nextReconcile = w.now + duplicate
	}
	if change != nil {
		w.applyReplicaChange(change)
	}
}

// logExplanation logs the Reconciler's explanation of the service's state.
func (w *serviceSim) logExplanation() {
	x := w.service.Explain(w.serviceSnapshot(), func(string) *pb.Explanation { return &pb.Explanation{Reason: "no device is free"} }, func(string) bool { return true })
	w.logEvent("%s (%s)", x.Reason, x.Remedy)
	for _, d := range x.Details {
		w.logEvent("  %s", d)
	}
}

func (w *serviceSim) applyReplicaChange(c *pb.ChangeReplicas) {
	w.index++
	w.changed = true
	v := w.job.Serving
	text := ""
	if c.Back {
		was := v.PreviousRevision
		v.FailedRevision, v.Revision, v.Previous, v.PreviousRevision = v.Revision, v.Revision+1, nil, 0
		v.Rollout, v.RolloutSinceMs = pb.RolloutState_ROLLOUT_STATE_ROLLING, w.nowMS()
		w.behaviors[v.Revision] = w.behaviors[was]
		for _, r := range w.replicas {
			if r.job.Replica.Revision == was {
				r.job.Replica.Revision = v.Revision
			}
		}
		text += fmt.Sprintf(" back to revision %d as %d;", was, v.Revision)
	}
	for _, id := range c.Retire {
		r := w.replicaByID(id)
		r.job.Replica.RetireMs, r.job.Replica.RetireIndex = w.nowMS(), w.index
		text += " retire " + id + ";"
	}
	for _, id := range c.Stop {
		w.replicaByID(id).job.StopRequested = true
		w.finishReplica(w.replicaByID(id), pb.JobState_JOB_STATE_CANCELLED, "asked")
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
			w.replicas = append(w.replicas, &simReplica{node: -1, job: &pb.Job{Id: id, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: w.index, SubmitOrdinal: uint32(w.job.Copies),
				Replica: &pb.ReplicaStatus{Revision: start.revision}}})
			text += fmt.Sprintf(" start %s of revision %d;", id, start.revision)
		}
	}
	if c.Reason != "" {
		v.Reason = c.Reason
		text += " because " + c.Reason
	}
	w.logEvent("%s", text[1:])
}

func (w *serviceSim) replicaByID(id string) *simReplica {
	for _, r := range w.replicas {
		if r.job.Id == id {
			return r
		}
	}
	panic("no replica " + id)
}

// finishReplica removes a replica and its in-flight requests.
func (w *serviceSim) finishReplica(r *simReplica, as pb.JobState, reason string) {
	for _, g := range w.gateways {
		g.requests = slices.DeleteFunc(g.requests, func(q simRequest) bool {
			if q.replica != r.job.Id {
				return false
			}
			if _, silent := w.silent[r.node]; as == pb.JobState_JOB_STATE_CANCELLED && !silent {
				w.cut++
			}
			return true
		})
	}
	r.job.State, r.job.FinishedMs, r.job.Reason = as, w.nowMS(), reason
	w.replicas = slices.DeleteFunc(w.replicas, func(o *simReplica) bool { return o == r })
	w.past = append(w.past, r.job)
	w.past = w.past[max(0, len(w.past)-20):]
	w.index++
	w.changed = true
}

// advanceReplicas advances each replica by one tick, in which it may become ready, crash or be
// lost.
func (w *serviceSim) advanceReplicas() {
	for _, r := range slices.Clone(w.replicas) {
		since, silent := w.silent[r.node]
		t := w.behaviors[r.job.Replica.Revision]
		switch {
		case r.node < 0:
		case silent:
			if w.now-since >= replicaLostTimeout { // The replica is lost, and its job becomes pending again.
				r.node, r.job.State, r.job.Replica.Ready = -1, pb.JobState_JOB_STATE_PENDING, false
				w.index++
				w.changed = true
			}
		case t.crash > 0 && w.now-r.placed >= t.crash:
			w.logEvent("%s crashes", r.job.Id)
			w.finishReplica(r, pb.JobState_JOB_STATE_FAILED, "exit code 1")
		case t.start > 0 && !r.job.Replica.Ready && w.now-r.placed >= t.start:
			r.job.Replica.Ready, r.job.Replica.ReadyMs = true, w.nowMS()
			w.index++
			w.changed = true
		}
	}
}

// placeReplicas assigns each pending replica to the least loaded reachable node.
func (w *serviceSim) placeReplicas() {
	for _, r := range w.replicas {
		if r.node >= 0 {
			continue
		}
		best := w.findNode(r.job.Replica.Revision, nil)
		if best < 0 {
			continue
		}
		r.node, r.placed, r.job.State, r.job.StartedMs = best, w.now, pb.JobState_JOB_STATE_RUNNING, w.nowMS()
		w.changed = true
	}
}

// findNode returns the node for a replica of a revision if the given replicas had ended, or -1.
func (w *serviceSim) findNode(revision uint64, ended []string) int {
	need := max(w.behaviors[revision].slots, 1)
	total := need
	held := make([]int, w.nodes)
	for _, r := range w.replicas {
		if r.node >= 0 && !slices.Contains(ended, r.job.Id) {
			slots := max(w.behaviors[r.job.Replica.Revision].slots, 1)
			held[r.node] += slots
			total += slots
		}
	}
	if w.limit > 0 && total > w.limit {
		return -1
	}
	best := -1
	for n := range held {
		if _, silent := w.silent[n]; !silent && held[n]+need <= w.slots && (best < 0 || held[n] < held[best]) {
			best = n
		}
	}
	return best
}

// readyCount returns the number of replicas that accept requests.
func (w *serviceSim) readyCount() int {
	n := 0
	for _, r := range w.replicas {
		if _, silent := w.silent[r.node]; r.job.Replica.Ready && r.job.Replica.RetireMs == 0 && !silent {
			n++
		}
	}
	return n
}
