package serving

import (
	"cmp"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// Defaults for pb.ServiceSpec.
const (
	defaultDrainTimeout     = 5 * time.Minute
	defaultSurge            = 1
	defaultCanaryDuration   = time.Minute
	defaultMaxErrorRate     = 0.05
	defaultProgressDeadline = 30 * time.Minute
)

// cacheWarmupDuration is how long a newly ready replica is assumed to have a cold cache.
const cacheWarmupDuration = 30 * time.Second

// maxChangesPerDecision limits how many replicas one decision starts, retires or stops.
const maxChangesPerDecision = 256

// Replica is the current state of one replica of a service.
type Replica struct {
	Job         *pb.Job
	PlacedMS    int64 // when the latest attempt was placed, in Unix milliseconds; 0 if not placed
	Unreachable bool  // one of the replica's nodes is unreachable
	Answers     bool  // the replica's first task passes its probes; set only for a replica with weights
	Moving      bool  // the scheduler needs the replica's nodes, so another replica must replace it
	AwaitsHosts bool  // the replica is pending, and will start on the hosts that a pool adds
	// LeavingNode is the name of a drained node that the replica must leave, or "".
	LeavingNode string
	// LastProbe is the result of the function LastProbe. Only Explain uses it.
	LastProbe string
}

// ServiceSnapshot is the input for one decision about a service.
type ServiceSnapshot struct {
	Job      *pb.Job   // the service's own job
	Replicas []Replica // unfinished replicas, in order of replica number
	Finished []*pb.Job // finished replicas, most recently finished last
	Traffic  *TrafficTable
	Now      time.Duration
	NowMS    int64 // Now in Unix milliseconds
	// NodesFreed returns the number of nodes that stopping the replica jobID would empty. Among
	// otherwise equal replicas, the replica with the highest number is retired first.
	NodesFreed func(jobID string) int
	// NewFitCheck returns the check for the next replica of the newest revision.
	NewFitCheck func() FitCheck
	// PredictShortfall returns nil if the newest revision can replace all ready replicas.
	PredictShortfall func() *Shortfall
	// WeightsUnreachable is true if no ready node stores the current weights.
	WeightsUnreachable bool
}

// Reconciler makes the scaling and rollout decisions for one service. Durable state is in the
// service's records. A Reconciler holds only soft state, such as load history and canary
// statistics, which a new leader rebuilds. Create a Reconciler with NewReconciler. It is not safe
// for concurrent use.
type Reconciler struct {
	scaler          *Autoscaler
	startupRecorded map[string]bool          // replicas whose startup time has been recorded
	unreadySince    map[string]time.Duration // when each placed replica became unready
	canary          canaryBaseline
	capacity        rolloutCapacity
	revision        uint64 // revision that canary and capacity refer to
}

// NewReconciler returns a Reconciler without history.
func NewReconciler() *Reconciler {
	return &Reconciler{scaler: NewAutoscaler(), startupRecorded: map[string]bool{}, unreadySince: map[string]time.Duration{}}
}

// reconcilePass holds the working state of one decision.
type reconcilePass struct {
	*ServiceSnapshot
	service      *Reconciler
	spec         *pb.ServiceSpec
	status       *pb.ServiceStatus
	change       *pb.ChangeReplicas
	desired      int
	requeueDelay time.Duration // delay until the next pass; 0 means only after a change

	current  []*Replica // active replicas of the newest revision, in order of replica number
	old      []*Replica // active replicas of other revisions
	retiring []*Replica // replicas that are draining and have not been stopped yet
}

// Decide returns the next change for the service, or nil if no change is needed. It also returns
// the delay after which to call Decide again, or 0 if only an external change requires another
// call. A decision depends only on the snapshot and on this leader's measurements, so a rejected
// change needs no repair.
func (rc *Reconciler) Decide(snapshot *ServiceSnapshot) (*pb.ChangeReplicas, time.Duration) {
	d := newReconcilePass(rc, snapshot)
	rc.trackReadiness(d)
	d.stopDrainedReplicas()
	if d.rollBackIfFailing() {
		return d.change, time.Millisecond
	}
	d.autoscale()
	d.advanceRollout()
	if !d.stopWriterFirst() {
		d.reconcileReplicas()
		d.retireOldToFreeCapacity()
	}
	if !d.hasChanges() {
		return nil, d.requeueDelay
	}
	return d.change, d.requeueDelay
}

func newReconcilePass(s *Reconciler, snapshot *ServiceSnapshot) *reconcilePass {
	job := snapshot.Job
	d := &reconcilePass{ServiceSnapshot: snapshot, service: s, spec: job.GetSpec().GetService(), status: job.GetServing(), desired: int(job.GetServing().GetReplicas()),
		change: &pb.ChangeReplicas{JobId: job.GetId(), Revision: job.GetServing().GetRevision(), Replicas: -1}}
	d.classifyReplicas()
	return d
}

// classifyReplicas sorts the replicas into current, old and retiring. Replicas that are being
// stopped are skipped.
func (p *reconcilePass) classifyReplicas() {
	for i := range p.Replicas {
		r := &p.Replicas[i]
		switch {
		case r.Job.GetStopRequested():
		case r.Job.GetReplica().GetRetireMs() > 0:
			p.retiring = append(p.retiring, r)
		case r.Job.GetReplica().GetRevision() == p.status.GetRevision():
			p.current = append(p.current, r)
		default:
			p.old = append(p.old, r)
		}
	}
}

// isAvailable reports whether the replica is ready and reachable.
func (r *Replica) isAvailable() bool { return r.Job.GetReplica().GetReady() && !r.Unreachable }

func countAvailable(replicas []*Replica) int { return countMatching(replicas, (*Replica).isAvailable) }

// isStaying reports whether a replica needs no replacement. An unreachable replica is replaced,
// although it may come back.
func isStaying(r *Replica) bool { return !r.Unreachable && !isMoving(r) }

func countStaying(replicas []*Replica) int { return countMatching(replicas, isStaying) }

func countMatching(replicas []*Replica, of func(*Replica) bool) int {
	n := 0
	for _, r := range replicas {
		if of(r) {
			n++
		}
	}
	return n
}

// requeueAfter requests another pass after at most t.
func (p *reconcilePass) requeueAfter(t time.Duration) {
	if t > 0 && (p.requeueDelay == 0 || t < p.requeueDelay) {
		p.requeueDelay = t
	}
}

// requeueAt requests another pass no later than the Unix time ms.
func (p *reconcilePass) requeueAt(ms int64) {
	p.requeueAfter(time.Duration(ms-p.NowMS) * time.Millisecond)
}

// hasChanges reports whether p.change contains any change.
func (p *reconcilePass) hasChanges() bool {
	c := p.change
	return c.Replicas >= 0 || c.Back || c.Start+c.StartPrevious > 0 || len(c.Retire)+len(c.Stop) > 0 || c.Rollout != pb.RolloutState_ROLLOUT_STATE_UNSPECIFIED
}

// setReasonIfEmpty sets the reason of the change, unless a reason is already set.
func (p *reconcilePass) setReasonIfEmpty(reason string) {
	if p.change.Reason == "" {
		p.change.Reason = reason
	}
}

// trackReadiness records the startup times of replicas and when replicas became unready.
func (rc *Reconciler) trackReadiness(d *reconcilePass) {
	if rc.revision != d.status.GetRevision() {
		rc.revision = d.status.GetRevision()
		rc.canary = canaryBaseline{}
		rc.capacity = rolloutCapacity{}
	}
	rc.capacity.trackPendingReplicas(d)
	unready := map[string]time.Duration{}
	known := map[string]bool{}
	for i := range d.Replicas {
		r := &d.Replicas[i]
		id, status := r.Job.GetId(), r.Job.GetReplica()
		known[id] = rc.startupRecorded[id]
		switch {
		case status.GetReady() && !rc.startupRecorded[id]:
			known[id] = true
			if elapsed := status.GetReadyMs() - r.PlacedMS; r.PlacedMS > 0 && elapsed >= 0 {
				rc.scaler.RecordStartupTime(time.Duration(elapsed) * time.Millisecond)
			}
		case !status.GetReady() && r.PlacedMS > 0:
			since, seen := rc.unreadySince[id]
			if !seen {
				since = d.Now
				if status.GetReadyMs() == 0 {
					since -= time.Duration(d.NowMS-r.PlacedMS) * time.Millisecond
				}
			}
			unready[id] = since
		}
	}
	rc.startupRecorded, rc.unreadySince = known, unready
}

// autoscale updates the desired replica count from the autoscaler's decision.
func (p *reconcilePass) autoscale() {
	load := p.Traffic.ServiceLoad(p.Job.GetId(), p.Now)
	load.Ready = p.countServing()
	v := p.service.scaler.Decide(p.spec, p.desired, load, p.Now)
	p.requeueAfter(v.RequeueAfter)
	if v.Replicas != p.desired {
		p.desired, p.change.Replicas = v.Replicas, int32(v.Replicas)
		p.setReasonIfEmpty(v.Reason)
	}
}

// retireReplicas retires n replicas, chosen by compareRetirementOrder. A replica that has never
// been ready is stopped immediately, because it has no requests to drain.
func (p *reconcilePass) retireReplicas(from []*Replica, n int) {
	if n <= 0 {
		return
	}
	allowed := maxChangesPerDecision - len(p.change.Retire)
	for _, r := range p.inRetirementOrder(from)[:min(n, len(from), allowed)] {
		if r.Job.GetReplica().GetReadyMs() == 0 {
			p.change.Stop = append(p.change.Stop, r.Job.GetId())
		} else {
			p.change.Retire = append(p.change.Retire, r.Job.GetId())
		}
	}
}

// inRetirementOrder returns a copy of replicas that is sorted by compareRetirementOrder.
func (p *reconcilePass) inRetirementOrder(replicas []*Replica) []*Replica {
	sorted := slices.Clone(replicas)
	nodesFreed := map[string]int{}
	for _, r := range sorted {
		nodesFreed[r.Job.GetId()] = p.NodesFreed(r.Job.GetId())
	}
	slices.SortStableFunc(sorted, func(a, b *Replica) int { return p.compareRetirementOrder(a, b, nodesFreed) })
	return sorted
}

// compareRetirementOrder orders replicas so that the replica whose loss costs least comes first.
// The criteria, in order of precedence, prefer a replica that:
//
//   - is pending, or else unavailable, or else on a node that it must leave;
//   - belongs to neither the newest revision nor the rollback target;
//   - still has a cold cache, such as a replacement for a briefly unreachable replica;
//   - has the fewest requests in flight;
//   - frees the most nodes;
//   - is the newest.
func (p *reconcilePass) compareRetirementOrder(a, b *Replica, nodesFreed map[string]int) int {
	rank := func(r *Replica) int {
		switch {
		case r.Job.GetState() == pb.JobState_JOB_STATE_PENDING:
			return 0
		case !r.isAvailable():
			return 1
		case r.LeavingNode != "":
			return 2
		}
		return 3
	}
	// A revision that is neither the newest nor the rollback target is not needed.
	middle := func(r *Replica) int {
		if rev := r.Job.GetReplica().GetRevision(); rev != p.status.GetRevision() && rev != p.status.GetPreviousRevision() {
			return 0
		}
		return 1
	}
	cold := func(r *Replica) int64 {
		return max(r.Job.GetReplica().GetReadyMs(), p.NowMS-cacheWarmupDuration.Milliseconds())
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(middle(a), middle(b)), cmp.Compare(cold(b), cold(a)),
		cmp.Compare(p.Traffic.StatsForReplica(a.Job.GetId()).Outstanding, p.Traffic.StatsForReplica(b.Job.GetId()).Outstanding),
		cmp.Compare(nodesFreed[b.Job.GetId()], nodesFreed[a.Job.GetId()]), cmp.Compare(b.Job.GetSubmitIndex(), a.Job.GetSubmitIndex()), cmp.Compare(b.Job.GetSubmitOrdinal(), a.Job.GetSubmitOrdinal()))
}
