package fsm

import (
	"time"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file detects that a service keeps crashing. It counts rounds instead of replicas, because
// one passing cause can crash all replicas at once. It counts attempts instead of finished
// replicas, because a replica with retries restarts in place.

const (
	// crashLoopRounds is the number of rounds at which a series of crashes becomes a crash loop.
	crashLoopRounds = 3
	// crashSeriesGapMS is the time without a crash that ends a series. The time exceeds the longest
	// restart delay by 10 minutes.
	crashSeriesGapMS = int64(15 * time.Minute / time.Millisecond)
)

// recordReplicaCrash updates a service after the attempt of a replica has ended, and reports a
// crash loop once per series. It does nothing for other jobs, or if llmos or a lost node ended the
// attempt.
func (a *applier) recordReplicaCrash(replica *pb.Job, attempt *pb.Attempt) *pb.Fault {
	if replica.Replica == nil || !a.txn.Supports(stateversion.CrashLoops) {
		return nil
	}
	if replica.StopRequested || replica.Replica.RetireMs > 0 || attempt.Preempted || attempt.Lost {
		return nil
	}
	service := a.txn.Job(replica.Parent)
	if service.GetState() != pb.JobState_JOB_STATE_RUNNING {
		return nil
	}
	series := nextCrashSeries(service.Serving.Crashes, replica.Replica, attempt, a.txn.TimeMS())
	if series == service.Serving.Crashes {
		return nil
	}
	next := state.CopyJob(service)
	next.Serving = state.CopyServiceStatus(service.Serving)
	next.Serving.Crashes = series
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	if series.Rounds != crashLoopRounds {
		return nil
	}
	cause := attempt.Cause
	if attempt.EndReason == nil {
		cause = a.txn.Text("the program exited with code 0")
	}
	text := truncateText(a.txn.Textf("the replicas exited %d times in a row; replica %s: %s", series.Rounds, replica.Id, cause))
	a.addEvent("service.crashing", next.Id, "", "", "%s", text)
	return a.notifyJobWarning(next, pb.NotifyEvent_NOTIFY_EVENT_CRASHING, attempt.EndReason.GetKind(), text)
}

// nextCrashSeries returns the series after an attempt has crashed. series is nil before the first
// crash. The result is series itself if the crash belongs to the current round.
func nextCrashSeries(series *pb.CrashSeries, replica *pb.ReplicaStatus, attempt *pb.Attempt, nowMS int64) *pb.CrashSeries {
	// A long startup that ends in a crash is not a recovery.
	quietUntilMS := attempt.PlacedMs
	if replica.ReadyMs >= attempt.PlacedMs {
		quietUntilMS = nowMS
	}
	switch {
	case series == nil, replica.Revision > series.Revision, quietUntilMS-series.RoundMs > crashSeriesGapMS:
		return &pb.CrashSeries{Revision: replica.Revision, Rounds: 1, RoundMs: nowMS}
	case attempt.PlacedMs < series.RoundMs:
		return series
	}
	return &pb.CrashSeries{Revision: series.Revision, Rounds: series.Rounds + 1, RoundMs: nowMS}
}
