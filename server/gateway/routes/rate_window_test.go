package routes

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestRateLimiterAllowsBurstUpToPerMinuteLimit(t *testing.T) {
	var w RateWindow
	limit := Usage{Requests: 3}
	for i := range int64(3) {
		if wait := w.RetryDelay(100+i, limit); wait != 0 {
			t.Fatalf("RetryDelay() for request %d = %s, want 0", i, wait)
		}
		w.AddUsage(100+i, Usage{Requests: 1})
	}
	if wait := w.RetryDelay(103, limit); wait != 57*time.Second {
		t.Errorf("RetryDelay() for the fourth request = %s, want 57s", wait)
	}
	if wait := w.RetryDelay(160, limit); wait != 0 {
		t.Errorf("RetryDelay() a minute after the first request = %s, want 0", wait)
	}
}

func TestRateLimiterCountsOtherGatewaysUsageUntilItExpires(t *testing.T) {
	var w RateWindow
	w.SetRemoteUsage(100, Usage{Tokens: 50})
	w.AddUsage(100, Usage{Tokens: 40})
	if wait := w.RetryDelay(101, Usage{Tokens: 90}); wait == 0 {
		t.Error("RetryDelay() = 0 although local and remote usage reach the limit, want a delay")
	}
	if wait := w.RetryDelay(101+remoteUsageTTLSeconds, Usage{Tokens: 90}); wait != 0 {
		t.Error("RetryDelay() returned a delay after the remote usage expired, want 0")
	}
	if got := w.TakeUnreported(); got != (Usage{Tokens: 40}) || w.TakeUnreported() != (Usage{}) {
		t.Errorf("TakeUnreported() = %v, want 40 tokens once and then zero usage", got)
	}
}

// TestRateLimiterNeverExceedsPerMinuteLimit sends requests at random times whenever the limit
// allows. It also checks that RetryDelay returns the shortest sufficient delay.
func TestRateLimiterNeverExceedsPerMinuteLimit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var w RateWindow
		limit := Usage{Requests: rapid.Int64Range(1, 20).Draw(t, "bound")}
		spent := map[int64]int64{}
		now := int64(1000)
		for range 200 {
			now += rapid.Int64Range(0, 9).Draw(t, "pause")
			wait := w.RetryDelay(now, limit)
			if wait > 0 {
				now += int64(wait / time.Second)
				if again := w.RetryDelay(now, limit); again != 0 {
					t.Fatalf("RetryDelay() after waiting %s = %s, want 0", wait, again)
				}
				if w.RetryDelay(now-1, limit) == 0 {
					t.Fatalf("RetryDelay() = %s, but one second less is enough; want the shortest delay", wait)
				}
			}
			w.AddUsage(now, Usage{Requests: 1})
			spent[now]++
			sum := int64(0)
			for s := now - windowSeconds + 1; s <= now; s++ {
				sum += spent[s]
			}
			if sum > limit.Requests {
				t.Fatalf("the rate limiter allowed %d requests in a minute, want at most %d", sum, limit.Requests)
			}
		}
	})
}
