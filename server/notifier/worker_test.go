package notifier

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/test/harness/wait"
)

// testCluster is a state machine without Raft, whose clock the test advances.
type testCluster struct {
	machine *fsm.FSM

	mu  sync.Mutex
	now time.Time
}

func (c *testCluster) LocalState() *state.State           { return c.machine.State() }
func (*testCluster) Leader() (id, addr string, self bool) { return "s-1", "", true }

func (c *testCluster) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *testCluster) propose(_ context.Context, commands ...*pb.Command) ([]*pb.Result, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.machine.Apply(c.machine.State().Index()+1, &pb.Entry{TimeMs: c.now.UnixMilli(), Commands: commands}), nil
}

func TestRejectedMessageBlocksNoOtherAndExpires(t *testing.T) {
	var first sync.Once
	var rejectedID string
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		first.Do(func() { rejectedID = r.Header.Get("webhook-id") })
		if r.Header.Get("webhook-id") == rejectedID {
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	defer receiver.Close()
	keys := testKeys(t)
	d := &pb.Destination{User: "ann", Name: "hook", Kind: pb.DestinationKind_DESTINATION_KIND_WEBHOOK}
	d.Sealed, _ = EncryptTarget(keys, d, &pb.DestinationTarget{Address: receiver.URL})
	c := &testCluster{machine: fsm.New(), now: time.Now()}
	txn := state.Begin(state.New(), 1, c.now.UnixMilli())
	txn.PutCluster(&pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion})
	txn.PutNotifySettings(&pb.NotifySettings{Allowlist: []string{receiver.URL}})
	txn.PutDestination(d)
	for range 3 {
		txn.AddNotification(&pb.Notification{User: "ann", Destination: "hook", Event: pb.NotifyEvent_NOTIFY_EVENT_UNHEALTHY, Node: "gpu-1"})
	}
	c.machine.Restore(txn.Commit())

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		Run(t.Context(), Cluster{State: c.LocalState, Now: c.Now, Propose: c.propose, Keys: keys, Authorizer: auth.NewAuthorizer(c),
			JobHider: func(*auth.Principal) *auth.JobHider { return nil }, Log: slog.Default()})
	})
	wait.For(t, "2 deliveries and the error of the first message", func() bool {
		d := c.LocalState().Destination("ann", "hook")
		return d.Delivered == 2 && d.Pending == 1 && d.LastError == "the receiver returned HTTP 400"
	})
	c.mu.Lock()
	c.now = c.now.Add(maxAge + time.Second)
	c.mu.Unlock()
	wait.For(t, "the first message to expire", func() bool {
		d := c.LocalState().Destination("ann", "hook")
		return d.Dropped == 1 && d.Pending == 0
	})
}

func TestDestinationEndsWithItsLimitedCredential(t *testing.T) {
	c := &testCluster{machine: fsm.New(), now: time.Now()}
	nowMS := c.now.UnixMilli()
	txn := state.Begin(state.New(), 1, nowMS)
	txn.PutCluster(&pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion})
	txn.PutUser(&pb.Person{Id: "ann", Name: "ann", Inherited: true, Credentials: []*pb.Credential{
		{Id: "valid", ExpiresMs: nowMS + 1}, {Id: "expired", ExpiresMs: nowMS}, {Id: "revoked", RevokedMs: 1}}})
	c.machine.Restore(txn.Commit())
	w := newWorker(Cluster{State: c.LocalState, Authorizer: auth.NewAuthorizer(c), JobHider: func(*auth.Principal) *auth.JobHider { return nil }}, destinationID{}, nil)
	n := &pb.Notification{Job: &pb.NotifiedJob{Id: "train-1", Queue: "default", User: "ann"}}
	for credential, want := range map[string]bool{"": true, "valid": true, "expired": false, "revoked": false, "deleted": false} {
		if _, got := w.messageForOwner(&pb.Destination{User: "ann", Credential: credential}, n); got != want {
			t.Errorf("messageForOwner() with the credential %q reports visible = %t, want %t", credential, got, want)
		}
	}
}

func TestOwnerWithoutLoginGetsOnlyEventsOfOwnJobs(t *testing.T) {
	c := &testCluster{machine: fsm.New(), now: time.Now()}
	txn := state.Begin(state.New(), 1, c.now.UnixMilli())
	txn.PutCluster(&pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion})
	txn.PutUser(&pb.Person{Id: "ann", Name: "ann", Inherited: true, Credentials: []*pb.Credential{{Id: "expired", ExpiresMs: 1}}})
	c.machine.Restore(txn.Commit())
	w := newWorker(Cluster{State: c.LocalState, Authorizer: auth.NewAuthorizer(c), JobHider: func(*auth.Principal) *auth.JobHider { return nil }}, destinationID{}, nil)
	for n, want := range map[*pb.Notification]bool{
		{Job: &pb.NotifiedJob{Queue: "default", User: "ann"}}: true,
		{Job: &pb.NotifiedJob{Queue: "default", User: "bob"}}: false,
		{Node: "gpu-1"}: false,
	} {
		if _, got := w.messageForOwner(&pb.Destination{User: "ann"}, n); got != want {
			t.Errorf("messageForOwner(%v) reports visible = %t, want %t", n, got, want)
		}
	}
}
