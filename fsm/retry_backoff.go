package fsm

import (
	"time"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

// Retry backoff between attempts. The first failure is retried immediately. Repeated failures, such
// as a program that crashes at startup or a node whose container runtime is down, are retried with
// exponentially growing delays.
const (
	minRetryDelayMS = int64(time.Second / time.Millisecond)
	maxRetryDelayMS = int64(5 * time.Minute / time.Millisecond)
	stableRunMS     = int64(10 * time.Minute / time.Millisecond) // running this long counts as progress
)

// setRetryBackoff updates a job's count of consecutive attempts without progress and sets the
// earliest time of the next attempt. job must be a mutable copy. An eviction causes no backoff,
// unless the job hung or was about to run out of memory or disk.
func (a *applier) setRetryBackoff(job *pb.Job, ended *pb.Attempt) {
	if !a.txn.Supports(stateversion.RetryBackoff) {
		return
	}
	if ended.Eviction == pb.EvictionKind_EVICTION_KIND_REQUEUE {
		job.RetryMs = a.txn.TimeMS() + requeueDelayMS
		return
	}
	if ended.Preempted && ended.Eviction != pb.EvictionKind_EVICTION_KIND_FORECAST && ended.Eviction != pb.EvictionKind_EVICTION_KIND_HUNG {
		job.RetryMs = 0
		return
	}
	job.Fruitless, job.RetryMs = a.attemptsWithoutProgress(job, ended), 0
	if n := job.Fruitless - 2; n >= 0 {
		job.RetryMs = a.txn.TimeMS() + backoff.Delay(minRetryDelayMS, maxRetryDelayMS, int(n))
	}
}

// attemptsWithoutProgress returns the number of consecutive attempts without progress, including
// the attempt that just ended. Progress resets the count to 1.
func (a *applier) attemptsWithoutProgress(job *pb.Job, ended *pb.Attempt) int32 {
	saved := job.SavedMs > ended.PlacedMs
	steady := ended.RunningMs > 0 && a.txn.TimeMS()-ended.RunningMs >= stableRunMS
	if saved || steady || job.Replica.GetReadyMs() > 0 {
		return 1 // not 0, so that backoff starts if the next attempt fails quickly
	}
	return job.Fruitless + 1
}

// giveUpReason returns the reason to fail a job whose attempts keep ending because of node
// failures, or "" if the job should be retried.
func (a *applier) giveUpReason(job *pb.Job, ended *pb.Attempt) string {
	if !a.txn.Supports(stateversion.RetryBackoff) {
		if n := a.txn.CountLostAttempts(job.Id); n >= maxLostAttempts {
			return a.txn.Textf("%d attempts were lost with their nodes", n)
		}
		return ""
	}
	if n := a.attemptsWithoutProgress(job, ended); n >= maxLostAttempts {
		return a.txn.Textf("%d attempts in a row made no progress", n)
	}
	return ""
}
