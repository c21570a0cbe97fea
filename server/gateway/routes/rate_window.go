package routes

import "time"

// This file implements per-minute limits on requests and tokens with a sliding window. A full
// minute's allowance may be used in one burst, and usage expires one minute after it was recorded.
// The reported usage of other gateways counts toward the same limit. Together, the gateways can
// exceed a limit by their usage between two reports.

// windowSeconds is the length of the sliding window.
const windowSeconds = 60

// remoteUsageTTLSeconds is how long the usage of other gateways counts without an update.
const remoteUsageTTLSeconds = 5

// Usage is a number of requests and tokens.
type Usage struct {
	Requests, Tokens int64
}

func (u *Usage) add(o Usage) {
	u.Requests += o.Requests
	u.Tokens += o.Tokens
}

// RateWindow tracks the usage of one rate limit over the last minute. Times are Unix seconds. The
// zero value is ready to use. A RateWindow is not safe for concurrent use.
type RateWindow struct {
	slots [windowSeconds]struct {
		at int64
		Usage
	}
	remote     Usage
	remoteAt   int64 // time of the last SetRemoteUsage
	unreported Usage // local usage since the last TakeUnreported
}

// AddUsage records usage at the given second. A negative amount corrects an earlier overestimate.
func (w *RateWindow) AddUsage(second int64, s Usage) {
	slot := &w.slots[second%windowSeconds]
	if slot.at != second {
		slot.at, slot.Usage = second, Usage{}
	}
	slot.add(s)
	w.unreported.add(s)
}

// TakeUnreported returns the local usage since the previous call.
func (w *RateWindow) TakeUnreported() Usage {
	s := w.unreported
	w.unreported = Usage{}
	return s
}

// SetRemoteUsage sets the usage of other gateways over the last minute.
func (w *RateWindow) SetRemoteUsage(second int64, s Usage) { w.remote, w.remoteAt = s, second }

// RetryDelay returns how long it will take for usage to fall below limit, or 0 if usage is below
// limit already. A zero field in limit means unlimited.
func (w *RateWindow) RetryDelay(second int64, limit Usage) time.Duration {
	sum := w.totalUsage(second)
	if isBelowLimit(sum, limit) {
		return 0
	}
	// Expire the oldest slots until the usage is below the limit.
	for ahead := int64(1); ahead <= windowSeconds; ahead++ {
		slot := &w.slots[(second+ahead)%windowSeconds]
		if slot.at == second+ahead-windowSeconds {
			sum.Requests, sum.Tokens = sum.Requests-slot.Requests, sum.Tokens-slot.Tokens
		}
		if isBelowLimit(sum, limit) {
			return time.Duration(ahead) * time.Second
		}
	}
	return windowSeconds * time.Second
}

func (w *RateWindow) totalUsage(second int64) Usage {
	sum := Usage{}
	if second-w.remoteAt <= remoteUsageTTLSeconds {
		sum = w.remote
	}
	for i := range w.slots {
		if slot := &w.slots[i]; slot.at > second-windowSeconds {
			sum.add(slot.Usage)
		}
	}
	return sum
}

func isBelowLimit(s, limit Usage) bool {
	return (limit.Requests == 0 || s.Requests < limit.Requests) && (limit.Tokens == 0 || s.Tokens < limit.Tokens)
}
