package batch

import (
	"fmt"
	"testing"
	"time"

	"llmos/server/gateway/http1"
)

func TestBacklogTrackerCountsPendingBatchRequests(t *testing.T) {
	var b BacklogTracker
	now := time.Unix(1000, 0)
	recordHeader := func(value string) {
		b.ObserveHeaders([]http1.Field{{Name: []byte("Accept"), Value: []byte("*/*")}, {Name: []byte("x-llmos-waiting"), Value: []byte(value)}}, now)
	}
	for _, c := range []struct {
		value string
		want  int
	}{
		{formatBacklogHeader("a", 40), 40}, {formatBacklogHeader("b", 7), 47}, {formatBacklogHeader("a", 30), 37},
		{"", 37}, {"c", 37}, {"c x", 37}, {"c -5", 37}, {" 5", 37}, {fmt.Sprintf("%040d 5", 1), 37}, {"c 99999999999999999999", 37},
		{formatBacklogHeader("b", 0), 30},
	} {
		if recordHeader(c.value); b.PendingRequests(now) != c.want {
			t.Errorf("PendingRequests() after header %q = %d, want %d", c.value, b.PendingRequests(now), c.want)
		}
	}
	if now = now.Add(backlogTTL); b.PendingRequests(now) != 0 {
		t.Errorf("PendingRequests() after the backlog expired = %d, want 0", b.PendingRequests(now))
	}
	for i := range 2 * maxTrackedBatches {
		recordHeader(formatBacklogHeader(fmt.Sprint(i), 1))
	}
	if recordHeader(formatBacklogHeader("1", maxBacklog*9)); b.PendingRequests(now) != maxBacklog {
		t.Errorf("PendingRequests() after an oversized backlog = %d, want the limit %d", b.PendingRequests(now), maxBacklog)
	}
}
