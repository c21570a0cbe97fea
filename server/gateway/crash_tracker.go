package gateway

import "time"

const (
	// crashSuspectWindow is the typical maximum time from sending a harmful request to the
	// resulting crash.
	crashSuspectWindow = time.Second
	// suspectTrialPeriod is how long a replica must survive a suspect before receiving another
	// suspect. An engine usually crashes as soon as it reads a harmful request.
	suspectTrialPeriod = time.Second
	// simultaneousSendWindow is the interval within which requests count as sent at the same time,
	// because the replica may have read them in any order.
	simultaneousSendWindow = 10 * time.Millisecond
	// errorBeforeCrashWindow is how long before a crash a status 500 response still makes the
	// request a suspect. The vLLM front end returns 500 when the engine has died, and then exits.
	errorBeforeCrashWindow = 10 * time.Second
)

// crashTracker holds the state for attributing one replica's crashes to requests. An attempt is
// identified by its send time. A crashTracker is not safe for concurrent use.
type crashTracker struct {
	crashedAt        time.Time
	suspectSince     time.Time // requests sent since this time are suspects for the last crash
	trialStart       time.Time // when the replica last received a suspect
	lastErrorRequest uint64    // fingerprint of the last request that received status 500
	lastErrorAt      time.Time
}

// lastCrashTime returns when the last crash was detected, or the zero time if the replica has not
// crashed.
func (t *crashTracker) lastCrashTime() time.Time { return t.crashedAt }

// recordCrash records a crash at now. Requests sent since youngest become suspects.
func (t *crashTracker) recordCrash(now, youngest time.Time) {
	t.crashedAt, t.suspectSince = now, youngest.Add(-simultaneousSendWindow)
}

// isSuspect reports whether the attempt with the given send time may have caused the last crash. If
// the request was already a suspect, only the replica's most recent trial qualifies.
func (t *crashTracker) isSuspect(sent time.Time, suspect bool) bool {
	if suspect {
		return sent.Equal(t.trialStart)
	}
	return !sent.Before(t.suspectSince)
}

// startTrial records that the replica is receiving a suspect.
func (t *crashTracker) startTrial(now time.Time) { t.trialStart = now }

// isTrialActive reports whether the replica received a suspect within suspectTrialPeriod and has
// not answered it.
func (t *crashTracker) isTrialActive(now time.Time) bool {
	return now.Sub(t.trialStart) < suspectTrialPeriod
}

// endTrial records that the replica has answered the suspect with the given send time.
func (t *crashTracker) endTrial(sent time.Time) {
	if t.trialStart.Equal(sent) {
		t.trialStart = time.Time{}
	}
}

// recordServerError records that the replica returned status 500 for the request with the given
// fingerprint.
func (t *crashTracker) recordServerError(request uint64, now time.Time) {
	t.lastErrorRequest, t.lastErrorAt = request, now
}

// takeRecentServerError returns and clears the fingerprint of the last request that received status
// 500. ok is false if there was no such response within errorBeforeCrashWindow.
func (t *crashTracker) takeRecentServerError(now time.Time) (request uint64, ok bool) {
	request, t.lastErrorRequest = t.lastErrorRequest, 0
	return request, request != 0 && now.Sub(t.lastErrorAt) < errorBeforeCrashWindow
}
