package controller

import (
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// A scheduling pass sees the whole backlog if there are at most maxJobsPerPass jobs. Otherwise each
// bucket gets an equal share of that budget, but at least minJobsPerBucket. The minimum matters
// because a pass ends when it places the last visible job of a bucket, and very short passes would
// limit the start rate.
const (
	maxJobsPerPass   = 4096
	minJobsPerBucket = 64
)

// bucketCutoffs maps each bucket that was truncated for a scheduling pass to the last job that the
// pass saw.
type bucketCutoffs[T any] map[*jobBucket[T]]*pb.Job

// appendBucketHeads appends the first jobs of each bucket to jobs, skipping jobs in backoff, and
// also returns the truncated buckets. template returns the scheduler job that represents a bucket,
// or false if the bucket's jobs may not start.
func (b *backlog[T]) appendBucketHeads(
	jobs []scheduler.Job, nowMS int64, template func(*jobBucket[T]) (scheduler.Job, bool), inBackoff func(*pb.Job) bool,
) ([]scheduler.Job, bucketCutoffs[T]) {
	depth, cutoffs := maxJobsPerPass, bucketCutoffs[T]{}
	if b.jobCount > maxJobsPerPass {
		depth = max(minJobsPerBucket, maxJobsPerPass/len(b.byKey))
	}
	jobs = append(make([]scheduler.Job, 0, len(jobs)+min(b.jobCount, depth*len(b.byKey))), jobs...)
	for _, l := range b.buckets {
		if len(l.chunks) == 0 {
			continue
		}
		job, allowed := template(l)
		if !allowed {
			continue
		}
		var last *pb.Job
		left := depth
		if job.GroupMax > 0 { // no pass can start more elements of the array
			left = min(left, int(job.GroupMax)+minJobsPerBucket)
		}
		for j := range l.all {
			if left == 0 {
				cutoffs[l], jobs[len(jobs)-1].More = last, true
				break
			}
			if !inBackoff(j) {
				job.ID, job.Submit, job.Ordinal, job.WaitedMS = j.Id, j.SubmitIndex, j.SubmitOrdinal, max(0, nowMS-max(j.SubmittedMs, j.ReadyMs))
				jobs, last, left = append(jobs, job), j, left-1
			}
		}
	}
	return jobs, cutoffs
}

// representativeJob returns the last visible job of j's bucket if j is beyond the bucket's cutoff,
// and nil otherwise. Both jobs have the same pending reason.
func (b *backlog[T]) representativeJob(cutoffs bucketCutoffs[T], j *pb.Job) *pb.Job {
	if len(cutoffs) == 0 || !belongsInBacklog(j) {
		return nil
	}
	if last := cutoffs[b.byKey[b.bucketKeyFor(j)]]; last != nil && compareSubmitOrder(last, j) < 0 {
		return last
	}
	return nil
}

// queuePosition returns the ID of the job in plan that represents j, which is j itself if the pass
// saw j. more is the number of additional jobs ahead of j that the pass did not see. Unseen jobs
// are counted by priority and submission order, ignoring fair share.
func (b *backlog[T]) queuePosition(cutoffs bucketCutoffs[T], plan *scheduler.Plan, j *pb.Job) (id string, more int) {
	if id = j.Id; b.representativeJob(cutoffs, j) != nil {
		id, more = b.representativeJob(cutoffs, j).Id, 1
	}
	own, _ := plan.QueuePosition(id)
	for l, last := range cutoffs { // unordered: a sum does not depend on the order
		switch at, _ := plan.QueuePosition(last.Id); {
		case last.Spec.GetPriority() > j.Spec.GetPriority():
			more += l.countBetween(last, nil)
		case last.Spec.GetPriority() == j.Spec.GetPriority() && (at <= own || id != j.Id):
			more += l.countBetween(last, j)
		}
	}
	return id, more
}
