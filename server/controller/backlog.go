package controller

import (
	"crypto/sha256"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/server/scheduler/predict"
)

// maxCachedSpecHashes is the maximum number of spec hashes that a backlog caches.
const maxCachedSpecHashes = 1024

// backlog stores a long queue of pending jobs in eight bytes per job. Jobs that the scheduler can
// distinguish only by submission order share a bucket. While one job of a bucket cannot start, no
// later job of that bucket can start, so a scheduling pass needs only the head of each bucket.
//
// Each bucket carries a caller-defined value of type T. The zero value is an empty backlog.
type backlog[T any] struct {
	byKey      map[bucketKey]*jobBucket[T]
	buckets    []*jobBucket[T] // in creation order; may include empty buckets
	jobCount   int
	specHashes map[*pb.JobSpec][sha256.Size]byte
}

// bucketKey holds the properties that all jobs in a backlog bucket share.
type bucketKey struct {
	specHash      [sha256.Size]byte
	user, parent  string
	limit         string // text form of the limit on the job's rights
	images        string // the job's own record of its images, encoded
	nice          int32
	held, blocked bool
}

// belongsInBacklog reports whether a job can be stored in a backlog bucket: the job is pending its
// first attempt and has no individual scheduling state. The number of other pending jobs is
// comparable to the number of running jobs.
func belongsInBacklog(j *pb.Job) bool {
	return j.GetState() == pb.JobState_JOB_STATE_PENDING && j.Epoch == 0 && j.Claim == nil && j.FirstIndex == 0 && j.SavedMs == 0 && j.Spec.GetResume() == nil &&
		j.RetryMs == 0 && len(j.Avoid) == 0 && !state.IsReplica(j) && len(j.Spec.GetServices()) == 0 && len(j.Spec.GetPlacement().GetNear()) == 0 &&
		len(state.VolumeMounts(j.Spec)) == 0 &&
		!slices.ContainsFunc(j.Spec.GetRoles(), func(r *pb.RoleSpec) bool { return r.CountMin > 0 && r.CountMin < r.Count })
}

func (b *backlog[T]) bucketKeyFor(j *pb.Job) bucketKey {
	specHash, known := b.specHashes[j.Spec]
	if !known {
		if b.specHashes == nil || len(b.specHashes) >= maxCachedSpecHashes {
			b.specHashes = map[*pb.JobSpec][sha256.Size]byte{}
		}
		specHash = hashSchedulingSpec(j.Spec)
		b.specHashes[j.Spec] = specHash
	}
	key := bucketKey{specHash: specHash, user: j.User, parent: j.Parent, nice: slurm.Nice(j.Spec), held: j.Held, blocked: len(j.BlockedBy) > 0}
	for _, pinned := range j.Images {
		encoded, _ := proto.MarshalOptions{Deterministic: true}.Marshal(pinned) // the state machine has encoded the record
		key.images += string(encoded)
	}
	if j.Limit != nil {
		key.limit = j.Limit.Account + ":" + strings.Join(j.Limit.Queues, ",")
	}
	return key
}

// hashSchedulingSpec hashes a spec after clearing the fields known to be irrelevant to scheduling.
// A newly added field is hashed by default. That can split buckets and cost memory, but never
// merges jobs that differ.
func hashSchedulingSpec(spec *pb.JobSpec) [sha256.Size]byte {
	s := proto.CloneOf(spec)
	s.Name, s.GenerateName = predict.NewJobKey("", state.JobName(spec), 0).Name, ""
	s.Labels, s.After, s.Slurm = nil, nil, nil
	for _, r := range s.Roles {
		r.Command, r.Args, r.Env, r.Workdir = nil, nil, nil, ""
	}
	// Cannot fail: the state machine has already encoded this spec.
	text, _ := proto.MarshalOptions{Deterministic: true}.Marshal(s)
	return sha256.Sum256(text)
}

// size returns the number of jobs in all buckets.
func (b *backlog[T]) size() int { return b.jobCount }

// add inserts a job into its bucket in submission order and returns the bucket. A newly created
// bucket has a zero value field.
func (b *backlog[T]) add(j *pb.Job) *jobBucket[T] {
	k := b.bucketKeyFor(j)
	l := b.byKey[k]
	if l == nil {
		if b.byKey == nil {
			b.byKey = map[bucketKey]*jobBucket[T]{}
		}
		l = &jobBucket[T]{}
		b.byKey[k], b.buckets = l, append(b.buckets, l)
	}
	l.add(j)
	b.jobCount++
	return l
}

// remove deletes a job from its bucket. j must be the same record that was passed to add.
func (b *backlog[T]) remove(j *pb.Job) {
	k := b.bucketKeyFor(j)
	l := b.byKey[k]
	l.remove(j)
	if b.jobCount--; len(l.chunks) > 0 {
		return
	}
	if delete(b.byKey, k); len(b.buckets) > 2*len(b.byKey) {
		b.buckets = slices.DeleteFunc(b.buckets, func(l *jobBucket[T]) bool { return len(l.chunks) == 0 })
	}
}
