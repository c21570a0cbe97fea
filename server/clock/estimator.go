package clock

import (
	"slices"
	"time"
)

const (
	// MaxSkew is the largest difference between two wall clocks that still counts as agreement.
	MaxSkew = 30 * time.Second

	maxTrackedMembers = 4096            // maximum number of members with a stored reading
	readingTTL        = 5 * time.Minute // age at which a reading is discarded
	recomputeInterval = time.Second     // between computations of the majority offset
	slewDivisor       = 10              // cluster time runs up to 1/slewDivisor faster or slower to correct an offset
	maxRecordedJumps  = 64              // older jumps are discarded
)

// clockReading pairs a wall clock time with this host's monotonic time at the same instant.
type clockReading struct {
	wall time.Duration // since the Unix epoch; can jump
	mono time.Duration // since the Clock was created; never jumps
}

// offset returns the value to add to monotonic time to get wall clock time.
func (r clockReading) offset() time.Duration { return r.wall - r.mono }

// timeEstimator is one server's estimate of the cluster time.
type timeEstimator struct {
	others         map[string]clockReading // latest reading of each other member's wall clock, by member ID
	majorityOffset time.Duration           // added to monotonic time to get the majority's wall clock time
	lastRecompute  time.Duration           // monotonic time when majorityOffset was computed

	lastMono time.Duration // monotonic time of the last clusterTime call
	lastTime time.Duration // cluster time at lastMono
	jumps    []forwardJump
}

// forwardJump is an interval that cluster time skipped because most clocks were set forward.
type forwardJump struct{ from, size time.Duration }

// recordReading stores a reading of another member's wall clock.
func (e *timeEstimator) recordReading(member string, r clockReading) {
	if e.others == nil {
		e.others = map[string]clockReading{}
	}
	if _, known := e.others[member]; known || len(e.others) < maxTrackedMembers {
		e.others[member] = r
	}
}

// startTerm starts a leader term. Cluster time continues from the timestamp of the latest log entry
// or from the majority's time, whichever is later.
func (e *timeEstimator) startTerm(newest time.Duration, now clockReading) {
	e.recomputeMajorityOffset(now)
	e.lastMono, e.lastTime, e.jumps = now.mono, max(newest, now.mono+e.majorityOffset), nil
}

// clusterTime returns the cluster time, which never decreases. Cluster time gets ahead of the
// majority's clocks only if those clocks are set back.
func (e *timeEstimator) clusterTime(now clockReading) time.Duration {
	if now.mono >= e.lastRecompute+recomputeInterval {
		e.recomputeMajorityOffset(now)
	}
	elapsed := max(now.mono-e.lastMono, 0)
	e.lastMono += elapsed
	e.lastTime += elapsed
	switch behind := e.lastMono + e.majorityOffset - e.lastTime; {
	case behind > MaxSkew:
		e.jumps = append(e.jumps, forwardJump{from: e.lastTime, size: behind})
		e.jumps = e.jumps[max(0, len(e.jumps)-maxRecordedJumps):]
		e.lastTime += behind
	case behind > 0:
		e.lastTime += min(elapsed/slewDivisor, behind)
	default:
		e.lastTime -= min(elapsed/slewDivisor, -behind)
	}
	return e.lastTime
}

// jumpedSince returns the total size of the forward jumps since the given cluster time.
func (e *timeEstimator) jumpedSince(since time.Duration) (sum time.Duration) {
	for _, s := range e.jumps {
		if s.from >= since {
			sum += s.size
		}
	}
	return sum
}

// localSkew returns how far this host's wall clock is ahead of the median of the other clocks,
// negative if behind. It returns 0 unless most other clocks differ by more than MaxSkew.
func (e *timeEstimator) localSkew(now clockReading) time.Duration {
	offsets := e.freshPeerOffsets(now)
	differ := 0
	for _, offset := range offsets {
		if (offset - now.offset()).Abs() > MaxSkew {
			differ++
		}
	}
	if 2*differ <= len(offsets) {
		return 0
	}
	return now.offset() - lowerMedian(offsets)
}

// recomputeMajorityOffset sets majorityOffset to the median offset of all clocks. The local clock
// is preferred if it is within MaxSkew of the median, because local readings have no network delay.
func (e *timeEstimator) recomputeMajorityOffset(now clockReading) {
	e.lastRecompute = now.mono
	e.majorityOffset = lowerMedian(append(e.freshPeerOffsets(now), now.offset()))
	if (e.majorityOffset - now.offset()).Abs() <= MaxSkew {
		e.majorityOffset = now.offset()
	}
}

// freshPeerOffsets returns the offsets of the other members' clocks. It deletes readings older than
// readingTTL.
func (e *timeEstimator) freshPeerOffsets(now clockReading) (offsets []time.Duration) {
	for member, r := range e.others {
		if now.mono-r.mono > readingTTL {
			delete(e.others, member)
			continue
		}
		offsets = append(offsets, r.offset())
	}
	return offsets
}

// lowerMedian returns the median of offsets. For an even count it picks the lower middle value, so
// that timestamps are not in the future.
func lowerMedian(offsets []time.Duration) time.Duration {
	slices.Sort(offsets)
	return offsets[(len(offsets)-1)/2]
}
