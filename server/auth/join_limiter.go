package auth

import (
	"context"
	"sync"
	"time"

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
	global tokenBucket
	addrs  map[string]tokenBucket
}

// tokenBucket holds the number of tokens that remained at the last update.
type tokenBucket struct {
	tokens  float64
	updated time.Time
}

// takeToken takes one token if available. It returns the updated bucket and reports whether a token
// was taken. The zero bucket is full.
func (b tokenBucket) takeToken(now time.Time, rate, burst float64) (tokenBucket, bool) {
	left := burst
	if !b.updated.IsZero() {
		left = min(burst, b.tokens+rate*max(0, now.Sub(b.updated).Seconds()))
	}
	if left < 1 {
		return tokenBucket{tokens: left, updated: now}, false
	}
	return tokenBucket{tokens: left - 1, updated: now}, true
}

// NewJoinRateLimiter returns a limiter with full buckets.
func NewJoinRateLimiter(now func() time.Time) *JoinRateLimiter {
	return &JoinRateLimiter{now: now, addrs: make(map[string]tokenBucket)}
}

// CheckAttempt counts a join attempt and returns an error if a rate limit is exceeded.
func (l *JoinRateLimiter) CheckAttempt(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, host := l.now(), PeerHost(ctx)
	if len(l.addrs) >= maxJoinAddrs {
		l.pruneIdleAddrs(now)
	}
	addrBucket, ok := l.addrs[host].takeToken(now, addrJoinsPerSecond, AddrJoinBurst)
	if ok || len(l.addrs) < maxJoinAddrs {
		l.addrs[host] = addrBucket
	}
	if ok {
		l.global, ok = l.global.takeToken(now, joinsPerSecond, joinsBurst)
	}
	if !ok {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "too many attempts to join the cluster").Hint("wait a few seconds and try again")
	}
	return nil
}

// pruneIdleAddrs drops the addresses whose buckets are full again. If an attacker keeps
// maxJoinAddrs addresses busy, all per-address buckets are reset. The global limit still applies.
func (l *JoinRateLimiter) pruneIdleAddrs(now time.Time) {
	for host, k := range l.addrs {
		if k.tokens+addrJoinsPerSecond*now.Sub(k.updated).Seconds() >= AddrJoinBurst {
			delete(l.addrs, host)
		}
	}
	if len(l.addrs) >= maxJoinAddrs {
		clear(l.addrs)
	}
}
