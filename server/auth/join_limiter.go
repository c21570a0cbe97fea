package auth

import (
	"context"
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Rate limits for join requests. Joining needs no certificate, so anyone who can reach the port can
// try. The limits prevent token guessing and log flooding, but still let many hosts join within
// seconds.
const (
	joinsPerSecond     = 100.0 // per server, from all addresses
	joinsBurst         = 200.0
	addrJoinsPerSecond = 10.0 // per server, from one address
	maxJoinAddrs       = 4096 // maximum number of tracked addresses
)

// AddrJoinBurst is the number of join attempts that one address can make in a burst.
const AddrJoinBurst = 50.0

// JoinRateLimiter limits the rate of join attempts, per address and in total.
type JoinRateLimiter struct {
	now    func() time.Time
	mu     sync.Mutex
	global *rate.Limiter
	addrs  map[string]*rate.Limiter
}

// NewJoinRateLimiter returns a limiter with full buckets.
func NewJoinRateLimiter(now func() time.Time) *JoinRateLimiter {
	return &JoinRateLimiter{now: now, global: rate.NewLimiter(joinsPerSecond, joinsBurst), addrs: map[string]*rate.Limiter{}}
}

// CheckAttempt counts a join attempt and returns an error if a rate limit is exceeded.
func (l *JoinRateLimiter) CheckAttempt(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, host := l.now(), PeerHost(ctx)
	if len(l.addrs) >= maxJoinAddrs {
		l.pruneIdleAddrs(now)
	}
	if l.addrs[host] == nil {
		l.addrs[host] = rate.NewLimiter(addrJoinsPerSecond, AddrJoinBurst)
	}
	if !l.addrs[host].AllowN(now, 1) || !l.global.AllowN(now, 1) {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "too many attempts to join the cluster").Hint("wait a few seconds and try again")
	}
	return nil
}

// pruneIdleAddrs drops the addresses whose buckets are full again. If an attacker keeps
// maxJoinAddrs addresses busy, all per-address buckets are reset. The global limit still applies.
func (l *JoinRateLimiter) pruneIdleAddrs(now time.Time) {
	maps.DeleteFunc(l.addrs, func(_ string, bucket *rate.Limiter) bool { return bucket.TokensAt(now) >= AddrJoinBurst })
	if len(l.addrs) >= maxJoinAddrs {
		clear(l.addrs)
	}
}
