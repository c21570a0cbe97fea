package gateway

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file tracks requests that may have crashed replicas, so that a repeated harmful request
// cannot take down one engine after another. Requests are identified by fingerprint, and the caller
// supplies the time. Each service has its own quarantine.

const (
	// quarantineCrashCount is the number of attributed crashes at which a request is quarantined.
	// No replica receives a quarantined request.
	quarantineCrashCount = 2
	// disputedCrashCount replaces quarantineCrashCount if another suspect may have caused the
	// request's second crash.
	disputedCrashCount = 3
	// suspectTTL is how long a request remains a suspect after a single crash. The period is short
	// because engines also crash for other reasons.
	suspectTTL = time.Minute
	// quarantineTTL is how long a quarantined request is rejected. It is also the maximum interval
	// between two crashes that count together.
	quarantineTTL = 10 * time.Minute

	sameCrashWindow   = 5 * time.Second // closer crashes of one replica are the same crash; a restart takes longer
	maxSuspectRecords = 4096            // maximum number of tracked requests
	// successesToClear is the number of successful responses after which a single crash is
	// forgotten. One success is not enough, because a request can crash some replicas and succeed
	// on others.
	successesToClear = 8
)

// crash is one exit of a replica's process. Many requests can observe the same crash.
type crash struct {
	replicaID string
	at        time.Time
}

// quarantine tracks the requests that may have crashed the replicas of one service. The zero value
// is ready to use. A quarantine is safe for concurrent use.
type quarantine struct {
	nonEmpty   atomic.Bool
	mu         sync.Mutex
	records    map[uint64]*suspectRecord
	unreported []unreportedCrash // crashes not yet shared with other gateways
	hasPeers   bool              // the cluster has other gateways
}

type suspectRecord struct {
	crashes     [disputedCrashCount]crash
	n           int
	successes   int  // successful responses since the last crash
	seenLocally bool // this gateway has attributed one of the crashes itself
	disputed    bool // another request with several crashes shares the last crash
}

func (r *suspectRecord) isQuarantined() bool {
	return r.n == disputedCrashCount || r.n == quarantineCrashCount && !r.disputed
}

// countedCrashes returns the number of crashes, without a disputed second crash.
func (r *suspectRecord) countedCrashes() int {
	if r.isQuarantined() {
		return r.n
	}
	return 1
}

// hasCrash reports whether the record already contains f. Times are compared with a tolerance,
// because each gateway detects a crash at a slightly different moment.
func (r *suspectRecord) hasCrash(f crash) bool {
	return slices.ContainsFunc(r.crashes[:r.n], func(k crash) bool { return k.replicaID == f.replicaID && k.at.Sub(f.at).Abs() < sameCrashWindow })
}

func (r *suspectRecord) lastCrashTime() time.Time { return r.crashes[r.n-1].at }

// isEmpty reports whether there are no suspects. The check takes no lock.
func (q *quarantine) isEmpty() bool { return !q.nonEmpty.Load() }

// crashCount returns the number of crashes that currently count against the request.
func (q *quarantine) crashCount(request uint64, now time.Time) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	r := q.records[request]
	if r == nil || now.Sub(r.lastCrashTime()) > quarantineTTL {
		return 0
	}
	// One success does not clear a disputed request, so that its next crash happens in a trial.
	cleared := r.successes > 0 && !r.disputed
	if !r.isQuarantined() && (cleared || now.Sub(r.lastCrashTime()) > suspectTTL) {
		return 0
	}
	return r.countedCrashes()
}

// wasSuspected reports whether the request has a recorded crash but has succeeded since.
func (q *quarantine) wasSuspected(request uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	r := q.records[request]
	return r != nil && r.successes > 0 && !r.disputed
}

// blameCrash attributes f to the request and returns the request's crash count. If f is already
// attributed to another, quarantined request, blameCrash records nothing and returns 0.
func (q *quarantine) blameCrash(request uint64, f crash) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.blameAndReportLocked(request, f)
}

// blameAndReportLocked calls blameLocked and queues a new crash for the next report to other
// gateways. q.mu must be held.
func (q *quarantine) blameAndReportLocked(request uint64, f crash) int {
	n, isNew := q.blameLocked(request, f)
	if r := q.records[request]; isNew && len(q.unreported) < maxSuspectRecords {
		r.seenLocally = true
		q.unreported = append(q.unreported, unreportedCrash{request, *r})
	}
	return n
}

// hasOtherCulprit reports whether f is attributed to a quarantined request other than except. q.mu
// must be held.
func (q *quarantine) hasOtherCulprit(f crash, except uint64) bool {
	for request, r := range q.records { // unordered: any match gives the same result
		if request != except && r.isQuarantined() && r.hasCrash(f) {
			return true
		}
	}
	return false
}

// storeRecord stores r and reports whether it succeeded. A new record is dropped if the table is
// full. q.mu must be held.
func (q *quarantine) storeRecord(request uint64, r *suspectRecord) bool {
	if q.records[request] == nil && len(q.records) >= maxSuspectRecords {
		return false
	}
	if q.records == nil {
		q.records = map[uint64]*suspectRecord{}
	}
	q.records[request] = r
	q.nonEmpty.Store(true)
	return true
}

// blameLocked attributes f to the request. It returns the request's crash count and whether f was
// added to the record. q.mu must be held.
func (q *quarantine) blameLocked(request uint64, f crash) (n int, isNew bool) {
	if q.hasOtherCulprit(f, request) {
		return 0, false
	}
	r := q.records[request]
	if r == nil || f.at.Sub(r.lastCrashTime()) > quarantineTTL {
		r = &suspectRecord{}
		if q.expireRecords(f.at); !q.storeRecord(request, r) {
			return 1, false
		}
	}
	if r.hasCrash(f) || r.isQuarantined() {
		return r.countedCrashes(), false
	}
	r.crashes[r.n] = f
	r.n++
	r.successes = 0
	if r.n >= quarantineCrashCount {
		q.reachVerdict(r)
	}
	return r.countedCrashes(), true
}

// reachVerdict decides whether the last of r's crashes identifies r as the culprit. The crash is
// disputed if another request with several crashes shares it. That can happen when a gateway sends
// a request without a turn. q.mu must be held.
func (q *quarantine) reachVerdict(r *suspectRecord) {
	last := r.crashes[r.n-1]
	for _, rival := range q.records { // unordered: records are independent
		if rival != r && rival.n >= quarantineCrashCount && rival.hasCrash(last) {
			rival.disputed = true
			r.disputed = true
		}
	}
	if r.isQuarantined() {
		q.clearOtherSuspects(r)
	}
}

// clearOtherSuspects deletes the suspects whose crash is explained by culprit. q.mu must be held.
func (q *quarantine) clearOtherSuspects(culprit *suspectRecord) {
	for request, r := range q.records { // unordered: records are independent
		if !r.isQuarantined() && culprit.hasCrash(r.crashes[r.n-1]) {
			delete(q.records, request)
		}
	}
}

// recordSuccess records that a replica answered the request, which clears the suspicion. The record
// of a suspect is kept until the request has succeeded successesToClear times.
func (q *quarantine) recordSuccess(request uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if r := q.records[request]; r != nil {
		if r.successes++; r.isQuarantined() || r.successes >= successesToClear {
			delete(q.records, request)
		}
	}
	q.nonEmpty.Store(len(q.records) > 0)
}

// expireRecords deletes the records that are older than quarantineTTL. q.mu must be held.
func (q *quarantine) expireRecords(now time.Time) {
	for request, r := range q.records { // unordered: records are independent
		if now.Sub(r.lastCrashTime()) > quarantineTTL {
			delete(q.records, request)
		}
	}
}
