package serving

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

const (
	minCrashBackoff = time.Second
	maxCrashBackoff = 5 * time.Minute
	// stableRunDuration is the run time after which a replica's exit does not count toward a crash
	// loop.
	stableRunDuration = 10 * time.Minute
	// crashLoopThreshold is the number of consecutive early exits that make a crash loop.
	crashLoopThreshold = 3
)

// crashHistory summarizes the recent unexpected exits of one revision's replicas.
type crashHistory struct {
	consecutive    int     // consecutive exits within stableRunDuration of the start
	inBackoff      int     // exited replicas whose replacement is still delayed
	backoffUntilMS int64   // when the next backoff expires, in Unix milliseconds; 0 if none
	newest         *pb.Job // most recent replica that exited unexpectedly, after any run time
}

// crashHistoryFor computes the crash history of a revision from the records of finished replicas.
// The backoff therefore survives a leader change.
func (p *reconcilePass) crashHistoryFor(revision uint64) crashHistory {
	var c crashHistory
	var streak []*pb.Job
	for _, j := range slices.Backward(p.Finished) {
		if !exitedUnexpectedly(j) || j.GetReplica().GetRevision() != revision {
			continue
		}
		after := p.NowMS // time of the following exit, or now
		if len(streak) > 0 {
			after = streak[len(streak)-1].GetFinishedMs()
		}
		if after-j.GetFinishedMs() > (maxCrashBackoff + stableRunDuration).Milliseconds() {
			break
		}
		if c.newest == nil {
			c.newest = j
		}
		if j.GetStartedMs() > 0 && j.GetFinishedMs()-j.GetStartedMs() >= stableRunDuration.Milliseconds() {
			break
		}
		streak = append(streak, j)
	}
	c.consecutive = len(streak)
	for i, j := range streak {
		if i == len(streak)-1 && wasEverReady(&Replica{Job: j}) {
			continue // no backoff for the first exit of a replica that had been ready
		}
		if until := j.GetFinishedMs() + crashBackoff(len(streak)-i).Milliseconds(); until > p.NowMS {
			c.inBackoff++
			if c.backoffUntilMS == 0 || until < c.backoffUntilMS {
				c.backoffUntilMS = until
			}
		}
	}
	return c
}

// crashBackoff returns the replacement delay after streak consecutive exits.
func crashBackoff(streak int) time.Duration {
	return backoff.Delay(minCrashBackoff, maxCrashBackoff, streak-1)
}

// backoffJustExpired reports whether the newest exit is recent enough to be the reason for a start:
// its backoff expired at most unreadyGracePeriod ago.
func (c crashHistory) backoffJustExpired(nowMS int64) bool {
	return c.newest != nil && nowMS-c.newest.GetFinishedMs() <= (crashBackoff(c.consecutive)+unreadyGracePeriod).Milliseconds()
}

// exitedUnexpectedly reports whether a replica finished without a stop request.
func exitedUnexpectedly(j *pb.Job) bool {
	return !j.GetStopRequested() && (j.GetState() == pb.JobState_JOB_STATE_FAILED || j.GetState() == pb.JobState_JOB_STATE_SUCCEEDED)
}

// allowedStarts returns how many of the missing replicas may start now. During a crash loop, only
// one replica starts at a time.
func (p *reconcilePass) allowedStarts(missing int, replicas []*Replica, c crashHistory) int {
	if c.backoffUntilMS > 0 {
		p.requeueAt(c.backoffUntilMS)
	}
	missing = max(missing-c.inBackoff, 0)
	if c.consecutive >= crashLoopThreshold && countAvailable(replicas) == 0 {
		missing = min(missing, max(1-countStaying(replicas), 0))
	}
	return min(missing, maxChangesPerDecision)
}

// describe returns a message about the most recent exit.
func (c crashHistory) describe() string {
	text := fmt.Sprintf("replica %s exited: %s", c.newest.GetId(), c.newest.GetReason())
	if c.consecutive >= crashLoopThreshold {
		text += fmt.Sprintf("; the previous %s also exited shortly after starting", formatReplicaCount(c.consecutive-1))
	}
	return text
}

// CrashLoopSince returns the replica that exited last, if no replica is available and the exits since
// the Unix time ms show a crash loop. Otherwise it returns nil.
func CrashLoopSince(s *ServiceSnapshot, ms int64) *pb.Job {
	exited := slices.DeleteFunc(slices.Clone(s.Finished), func(j *pb.Job) bool { return !exitedUnexpectedly(j) || j.GetFinishedMs() < ms })
	// All replicas of the first round can fail for one passing cause.
	enough := min(int(s.Job.GetSpec().GetService().GetReplicasMin())+crashLoopThreshold-1, state.RetainedFinishedReplicas)
	if len(exited) < max(enough, 1) || slices.ContainsFunc(s.Replicas, func(r Replica) bool { return r.isAvailable() }) {
		return nil
	}
	return exited[len(exited)-1]
}
