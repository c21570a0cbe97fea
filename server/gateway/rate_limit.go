package gateway

import (
	"fmt"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/openai"
	"llmos/server/gateway/routes"
)

// rateLimit is the per-minute limit of an API key or a queue, together with the recent usage.
type rateLimit struct {
	description string // used in error messages

	mu     sync.Mutex
	limit  routes.Usage
	window routes.RateWindow
}

// rateLimitSet holds all rate limits, so that usage is preserved across route updates.
type rateLimitSet struct {
	mu     sync.Mutex
	byName map[string]*rateLimit
}

// getOrCreate returns the rateLimit for name, which is an API key ID or a queue name, and updates
// the configured limit.
func (r *rateLimitSet) getOrCreate(name, description string, limit *pb.RateLimit) *rateLimit {
	r.mu.Lock()
	defer r.mu.Unlock()
	have := r.byName[name]
	if have == nil {
		have = &rateLimit{description: description}
		r.byName[name] = have
	}
	have.mu.Lock()
	defer have.mu.Unlock()
	have.limit = routes.Usage{Requests: limit.RequestsPerMin, Tokens: limit.TokensPerMin}
	return have
}

// remove discards the rateLimit for name.
func (r *rateLimitSet) remove(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byName, name)
}

// takeUnreportedUsage returns the local usage of each rate limit since the previous call.
func (r *rateLimitSet) takeUnreportedUsage() map[string]*pb.RateLimit {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[string]*pb.RateLimit{}
	for name, one := range r.byName {
		one.mu.Lock()
		if s := one.window.TakeUnreported(); s != (routes.Usage{}) {
			out[name] = &pb.RateLimit{RequestsPerMin: s.Requests, TokensPerMin: s.Tokens}
		}
		one.mu.Unlock()
	}
	return out
}

// setRemoteUsage stores the usage of other gateways during the last minute. A rate limit that is
// missing from spent has no remote usage.
func (r *rateLimitSet) setRemoteUsage(now time.Time, spent map[string]*pb.RateLimit) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, one := range r.byName {
		s := spent[name]
		one.mu.Lock()
		one.window.SetRemoteUsage(now.Unix(), routes.Usage{Requests: s.GetRequestsPerMin(), Tokens: s.GetTokensPerMin()})
		one.mu.Unlock()
	}
}

// checkRateLimits charges the request to the rate limits of the API key and of the service's
// queues. If a limit is exhausted, checkRateLimits returns status 429 with a retry delay. Prompt
// tokens are charged here, and completion tokens when the response ends.
func (ex *exchange) checkRateLimits() error {
	ex.rateLimits = append(ex.rateLimits[:0], ex.route.rateLimits...)
	if ex.caller.key != nil && ex.caller.key.rateLimit != nil {
		ex.rateLimits = append(ex.rateLimits, ex.caller.key.rateLimit)
	}
	if len(ex.rateLimits) == 0 {
		return nil
	}
	second := time.Now().Unix()
	for _, b := range ex.rateLimits {
		b.mu.Lock()
		wait, limit := b.window.RetryDelay(second, b.limit), b.limit
		b.mu.Unlock()
		if wait > 0 {
			return &openai.Error{Status: 429, Type: openai.TypeRateLimit, Code: "rate_limit_exceeded", RetryAfter: wait,
				Message: fmt.Sprintf("%s has reached its rate limit of %s per minute", b.description, formatRateLimit(limit))}
		}
	}
	ex.chargeRateLimits(second, routes.Usage{Requests: 1, Tokens: int64(ex.pickReq.Tokens)})
	return nil
}

func formatRateLimit(limit routes.Usage) string {
	switch {
	case limit.Tokens == 0:
		return fmt.Sprintf("%d requests", limit.Requests)
	case limit.Requests == 0:
		return fmt.Sprintf("%d tokens", limit.Tokens)
	}
	return fmt.Sprintf("%d requests or %d tokens", limit.Requests, limit.Tokens)
}

func (ex *exchange) chargeRateLimits(second int64, s routes.Usage) {
	for _, b := range ex.rateLimits {
		b.mu.Lock()
		b.window.AddUsage(second, s)
		b.mu.Unlock()
	}
}
