package auth

import (
	"testing"
	"time"

	"golang.org/x/time/rate"
)

func TestJoinRateLimiterEnforcesBurstAndRefillRate(t *testing.T) {
	now := time.Unix(0, 0)
	l := NewJoinRateLimiter(func() time.Time { return now })
	admitted := func(n int) (ok int) {
		for range n {
			if l.CheckAttempt(t.Context()) == nil {
				ok++
			}
		}
		return ok
	}
	if got := admitted(1000); got != AddrJoinBurst {
		t.Errorf("CheckAttempt() admitted %d attempts in a burst, want %v", got, AddrJoinBurst)
	}
	now = now.Add(time.Second)
	if got := admitted(1000); got != addrJoinsPerSecond {
		t.Errorf("CheckAttempt() admitted %d attempts a second later, want %v", got, addrJoinsPerSecond)
	}
	now = now.Add(-time.Hour)
	if got := admitted(10); got != 0 {
		t.Errorf("CheckAttempt() admitted %d attempts after the clock moved backward, want 0", got)
	}
	for i := range 2 * maxJoinAddrs {
		empty := rate.NewLimiter(addrJoinsPerSecond, AddrJoinBurst)
		empty.AllowN(now, AddrJoinBurst)
		l.addrs[string(rune(i))] = empty
	}
	admitted(1)
	if len(l.addrs) > maxJoinAddrs {
		t.Errorf("the limiter tracks %d addresses, want at most %d", len(l.addrs), maxJoinAddrs)
	}
}
