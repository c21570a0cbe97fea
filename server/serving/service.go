package serving

import (
	"cmp"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// What a ServiceSpec leaves open.
const (
	drainDefault    = 5 * time.Minute
	surgeDefault    = 1
	canaryDefault   = time.Minute
	errorsDefault   = 0.05
	progressDefault = 30 * time.Minute
)

// coldFor is how long a replica that has got ready has less in its caches than others.
const coldFor = 30 * time.Second

// startsMost bounds the replicas that one decision starts, retires or stops.
const startsMost = 256

// Replica is one of a service's, as it stands.
type Replica struct {
	Job    *pb.Job
	Placed int64 // Unix milliseconds; when its newest attempt got its place; 0: it has none
	Silent bool  // nothing is heard of a node that it runs on
}

// Scene is all that a decision about a service is made from.
type Scene struct {
	Job      *pb.Job   // the service
	Replicas []Replica // unfinished ones, by number
	Past     []*pb.Job // finished ones, those that ended last at the end
	Traffic  *Traffic
	Now      time.Duration
	NowMS    int64 // Unix milliseconds at Now
	// Eases says how much the cluster wins by the end of a replica, named by its job's ID: of several
	// that could go, the one with more does.
	Eases func(jobID string) int
}

// Service decides about one service. What must survive is in its records; the rest (how busy it was,
// how a canary does) the next leader learns anew. See NewService. Not safe for concurrent use.
type Service struct {
	scaler   *Scaler
	known    map[string]bool          // replicas whose time to start has been learnt
	unready  map[string]time.Duration // since when replicas with a place do not answer
	watched  watch                    // of a canary
	room     room                     // for replicas of a new revision
	revision uint64                   // that these are about
}

// NewService gives what a leader knows of a service at first.
func NewService() *Service {
	return &Service{scaler: NewScaler(), known: map[string]bool{}, unready: map[string]time.Duration{}}
}

// decision is one in the making.
type decision struct {
	*Scene
	service *Service
	spec    *pb.ServiceSpec
	status  *pb.ServiceStatus
	change  *pb.ChangeReplicas
	wanted  int
	again   time.Duration // look again after so long; 0: when something changes

	fresh    []*Replica // of the newest revision, by number; neither these nor old retire or stop
	old      []*Replica // of others
	retiring []*Replica // and are not stopped yet
}

// Decide gives what is to be changed about a service now, nil when nothing is, and after how long to
// look again though nothing has happened; 0: there is no such time. A decision is made from the state
// alone and from what this leader has measured: a refused one is simply made again.
func (s *Service) Decide(scene *Scene) (*pb.ChangeReplicas, time.Duration) {
	d := newDecision(s, scene)
	s.learn(d)
	d.stopRetired()
	if d.goesBack() {
		return d.change, time.Millisecond
	}
	d.scale()
	d.advance()
	d.keep()
	d.giveWay()
	if !d.changes() {
		return nil, d.again
	}
	return d.change, d.again
}

func newDecision(s *Service, scene *Scene) *decision {
	job := scene.Job
	d := &decision{Scene: scene, service: s, spec: job.GetSpec().GetService(), status: job.GetServing(), wanted: int(job.GetServing().GetReplicas()),
		change: &pb.ChangeReplicas{JobId: job.GetId(), Revision: job.GetServing().GetRevision(), Replicas: -1}}
	d.divide()
	return d
}

// divide sorts the replicas by revision and by whether they are on their way out.
func (d *decision) divide() {
	for i := range d.Replicas {
		r := &d.Replicas[i]
		switch {
		case r.Job.GetStopRequested():
		case r.Job.GetReplica().GetRetireMs() > 0:
			d.retiring = append(d.retiring, r)
		case r.Job.GetReplica().GetRevision() == d.status.GetRevision():
			d.fresh = append(d.fresh, r)
		default:
			d.old = append(d.old, r)
		}
	}
}

// available says whether a replica takes requests, as far as anybody knows.
func (r *Replica) available() bool { return r.Job.GetReplica().GetReady() && !r.Silent }

func available(replicas []*Replica) int { return number(replicas, (*Replica).available) }

// there counts those that are not cut off: what is on a silent node is replaced, and may come back.
func there(replicas []*Replica) int {
	return number(replicas, func(r *Replica) bool { return !r.Silent })
}

func number(replicas []*Replica, of func(*Replica) bool) int {
	n := 0
	for _, r := range replicas {
		if of(r) {
			n++
		}
	}
	return n
}

// lookIn asks for another look after a time.
func (d *decision) lookIn(t time.Duration) {
	if t > 0 && (d.again == 0 || t < d.again) {
		d.again = t
	}
}

// lookAt asks for another look at a time in Unix milliseconds.
func (d *decision) lookAt(ms int64) { d.lookIn(time.Duration(ms-d.NowMS) * time.Millisecond) }

// changes says whether the decision is one.
func (d *decision) changes() bool {
	c := d.change
	return c.Replicas >= 0 || c.Back || c.Start+c.StartPrevious > 0 || len(c.Retire)+len(c.Stop) > 0 || c.Rollout != pb.RolloutState_ROLLOUT_STATE_UNSPECIFIED
}

// because gives the decision its reason, unless it has one.
func (d *decision) because(reason string) {
	if d.change.Reason == "" {
		d.change.Reason = reason
	}
}

// learn notes how long replicas took to start, and since when they do not answer.
func (s *Service) learn(d *decision) {
	if s.revision != d.status.GetRevision() {
		s.revision, s.watched, s.room.made = d.status.GetRevision(), watch{}, 0
	}
	s.room.learn(d)
	unready := map[string]time.Duration{}
	known := map[string]bool{}
	for i := range d.Replicas {
		r := &d.Replicas[i]
		id, status := r.Job.GetId(), r.Job.GetReplica()
		known[id] = s.known[id]
		switch {
		case status.GetReady() && !s.known[id]:
			known[id] = true
			if took := status.GetReadyMs() - r.Placed; r.Placed > 0 && took >= 0 {
				s.scaler.Started(time.Duration(took) * time.Millisecond)
			}
		case !status.GetReady() && r.Placed > 0:
			since, seen := s.unready[id]
			if !seen {
				since = d.Now
				if status.GetReadyMs() == 0 {
					since -= time.Duration(d.NowMS-r.Placed) * time.Millisecond
				}
			}
			unready[id] = since
		}
	}
	s.known, s.unready = known, unready
}

// scale asks the scaler how many replicas there should be.
func (d *decision) scale() {
	load := d.Traffic.Load(d.Job.GetId(), d.Now)
	load.Ready = available(d.fresh) + available(d.old)
	v := d.service.scaler.Decide(d.spec, d.wanted, load, d.Now)
	d.lookIn(v.Again)
	if v.Replicas != d.wanted {
		d.wanted, d.change.Replicas = v.Replicas, int32(v.Replicas)
		d.because(v.Reason)
	}
}

// retire makes so many of the replicas take no new requests, those first that lose least. Those that
// never took any are stopped at once.
func (d *decision) retire(from []*Replica, n int) {
	if n <= 0 {
		return
	}
	victims := slices.Clone(from)
	eases := map[string]int{}
	for _, r := range victims {
		eases[r.Job.GetId()] = d.Eases(r.Job.GetId())
	}
	slices.SortStableFunc(victims, func(a, b *Replica) int { return d.byLoss(a, b, eases) })
	for _, r := range victims[:min(n, len(victims), startsMost)] {
		if r.Job.GetReplica().GetReadyMs() == 0 {
			d.change.Stop = append(d.change.Stop, r.Job.GetId())
		} else {
			d.change.Retire = append(d.change.Retire, r.Job.GetId())
		}
	}
}

// byLoss orders replicas by what is lost with them: nothing with those that do not answer, then the
// caches of who has just got ready, such as a stand-in for one that was silent for a moment, then the requests that they have. Of equals the one goes that helps the cluster most, then the youngest.
func (d *decision) byLoss(a, b *Replica, eases map[string]int) int {
	rank := func(r *Replica) int {
		switch {
		case r.Job.GetState() == pb.JobState_JOB_STATE_PENDING:
			return 0
		case !r.available():
			return 1
		}
		return 2
	}
	// A revision that is neither the newest nor the one to go back to is of no use.
	middle := func(r *Replica) int {
		if rev := r.Job.GetReplica().GetRevision(); rev != d.status.GetRevision() && rev != d.status.GetPreviousRevision() {
			return 0
		}
		return 1
	}
	cold := func(r *Replica) int64 { return max(r.Job.GetReplica().GetReadyMs(), d.NowMS-coldFor.Milliseconds()) }
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(middle(a), middle(b)), cmp.Compare(cold(b), cold(a)),
		cmp.Compare(d.Traffic.Of(a.Job.GetId()).Outstanding, d.Traffic.Of(b.Job.GetId()).Outstanding),
		cmp.Compare(eases[b.Job.GetId()], eases[a.Job.GetId()]), cmp.Compare(b.Job.GetSubmitIndex(), a.Job.GetSubmitIndex()), cmp.Compare(b.Job.GetSubmitOrdinal(), a.Job.GetSubmitOrdinal()))
}
