package notifier

import (
	"context"
	"net/http"
	"slices"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

func TestParseRetryAfter(t *testing.T) {
	now := time.Date(2026, time.March, 2, 12, 0, 0, 5e8, time.UTC)
	for _, c := range []struct {
		value, date string
		want        time.Duration
	}{
		{"20", "", 20 * time.Second},
		{"86400", "", maxPause},
		{"99999999999999999999999", "", maxPause},
		{"Mon, 02 Mar 2026 12:00:30 GMT", "", 30 * time.Second},
		{"Monday, 02-Mar-26 12:00:30 GMT", "soon", 30 * time.Second},
		{"Mon, 02 Mar 2026 11:00:30 GMT", "Mon, 02 Mar 2026 11:00:00 GMT", 30 * time.Second},
		{"Mon, 02 Mar 2026 11:00:30 GMT", "", 0},
		{"Fri, 31 Dec 9999 23:59:59 GMT", "", maxPause},
		{"", "", 0},
		{"-5", "", 0},
		{"later", "", 0},
	} {
		if got := parseRetryAfter(http.Header{"Retry-After": {c.value}, "Date": {c.date}}, now); got != c.want {
			t.Errorf("parseRetryAfter(%q with the date %q) = %s, want %s", c.value, c.date, got, c.want)
		}
	}
}

func TestRetryAfterPausesAllMessagesOfDestination(t *testing.T) {
	c := &testCluster{machine: fsm.New(), now: time.Now()}
	d := &pb.Destination{User: "ann", Name: "hook", Sealed: []byte("sealed")}
	txn := state.Begin(state.New(), 1, c.now.UnixMilli())
	txn.PutCluster(&pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion})
	txn.PutDestination(d)
	for range 3 {
		txn.AddNotification(&pb.Notification{User: "ann", Destination: "hook", Event: pb.NotifyEvent_NOTIFY_EVENT_UNHEALTHY, Node: "gpu-1"})
	}
	c.machine.Restore(txn.Commit())
	attempts := 0
	send := func(context.Context, *pb.Destination, Message) error {
		attempts++
		return responseError(&http.Response{StatusCode: http.StatusServiceUnavailable, Header: http.Header{"Retry-After": {"3600"}}})
	}
	cluster := Cluster{State: c.LocalState, Now: c.Now, Propose: c.propose, Send: send, Authorizer: auth.NewAuthorizer(c),
		JobHider: func(*auth.Principal) *auth.JobHider { return nil }}

	w := newWorker(cluster, idOf(d), nil)
	record := w.deliverBatch(t.Context(), d, w.selectDue(slices.Collect(c.LocalState().Outbox(d))))
	if err := w.acknowledge(t.Context(), record); err != nil {
		t.Fatal(err)
	}
	if attempts != 1 || !w.mustWait() || w.retryAt.Before(c.now.Add(time.Hour)) {
		t.Errorf("the worker made %d attempts and retries at %s, want 1 attempt and a pause of an hour", attempts, w.retryAt)
	}
	successor := newWorker(cluster, idOf(d), nil)
	if !successor.mustWait() {
		t.Error("mustWait() on a new leader = false, want true")
	}
	c.now = c.now.Add(time.Hour)
	if successor.mustWait() {
		t.Error("mustWait() after the pause = true, want false")
	}
}
