package routes

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestRateLimiterAllowsBurstUpToPerMinuteLimit(t *testing.T) {
	var w RateWindow
	most := Usage{Requests: 3}
	for i := range int64(3) {
		if wait := w.RetryDelay(100+i, most); wait != 0 {
			t.Fatalf("request %d waits %s", i, wait)
		}
		w.AddUsage(100+i, Usage{Requests: 1})
	}
	if wait := w.RetryDelay(103, most); wait != 57*time.Second {
		t.Errorf("the fourth waits %s, want 57 s", wait)
	}
	if wait := w.RetryDelay(160, most); wait != 0 {
		t.Errorf("a minute after the first it waits %s", wait)
	}
}

func TestRateLimiterCountsOtherGatewaysUsageUntilItExpires(t *testing.T) {
	var w RateWindow
	w.SetRemoteUsage(100, Usage{Tokens: 50})
	w.AddUsage(100, Usage{Tokens: 40})
	if wait := w.RetryDelay(101, Usage{Tokens: 90}); wait == 0 {
		t.Error("what others spent does not count")
	}
	if wait := w.RetryDelay(101+remoteUsageTTLSeconds, Usage{Tokens: 90}); wait != 0 {
		t.Error("others count although nobody has told of them lately")
	}
	if got := w.TakeUnreported(); got != (Usage{Tokens: 40}) || w.TakeUnreported() != (Usage{}) {
		t.Errorf("told %v", got)
	}
}

// TestRateLimiterNeverExceedsPerMinuteLimit sends requests at random times whenever the limit
// allows. It also checks that RetryDelay returns the shortest sufficient delay.
func TestRateLimiterNeverExceedsPerMinuteLimit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var w RateWindow
		most := Usage{Requests: rapid.Int64Range(1, 20).Draw(t, "bound")}
		spent := map[int64]int64{}
		now := int64(1000)
		for range 200 {
			now += rapid.Int64Range(0, 9).Draw(t, "pause")
			wait := w.RetryDelay(now, most)
			if wait > 0 {
				now += int64(wait / time.Second)
				if again := w.RetryDelay(now, most); again != 0 {
					t.Fatalf("after waiting %s it waits %s more", wait, again)
				}
				if w.RetryDelay(now-1, most) == 0 {
					t.Fatalf("a second less than %s would have done", wait)
				}
			}
			w.AddUsage(now, Usage{Requests: 1})
			spent[now]++
			sum := int64(0)
			for s := now - windowSeconds + 1; s <= now; s++ {
				sum += spent[s]
			}
			if sum > most.Requests {
				t.Fatalf("%d requests in a minute, at most %d", sum, most.Requests)
			}
		}
	})
}
