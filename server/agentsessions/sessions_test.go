package agentsessions

import (
	"context"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// noNodes is a node iterator for a cluster that has no nodes.
func noNodes(func(*pb.Node) bool) {}

func mustOpenSession(t *testing.T, h *Hub, node string, from AgentLocation) *Session {
	t.Helper()
	s, err := h.OpenSession(context.Background(), &pb.Node{Id: node, Name: "gpu-1"}, from, LastKnownNode{})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func isClosed(s *Session) bool {
	select {
	case <-s.Done:
		return true
	default:
		return false
	}
}

func TestNewAgentSessionClosesOldSession(t *testing.T) {
	h := NewHub(noNodes)
	first, second := mustOpenSession(t, h, "n-1", AgentLocation{}), mustOpenSession(t, h, "n-1", AgentLocation{})
	if !isClosed(first) || fault.Kind(first.Err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		t.Errorf("older session: closed = %v with error %v, want closed with a CONFLICT error", isClosed(first), first.Err)
	}
	if first.DeliverEvent(func() bool { return true }) {
		t.Error("DeliverEvent() on a replaced session = true, want false")
	}
	h.RemoveSession(first)
	h.Send("n-1", first.Number, &pb.ServerMessage{})
	if len(second.Out) != 0 {
		t.Error("Send() to the older session queued a message on the newer session, want it dropped")
	}
	for range sendQueueSize {
		h.Send("n-1", second.Number, &pb.ServerMessage{})
	}
	if isClosed(second) {
		t.Fatal("the session closed before its send queue overflowed, want it open")
	}
	h.Send("n-1", second.Number, &pb.ServerMessage{})
	if !isClosed(second) {
		t.Fatal("the session is still open after its send queue overflowed, want it closed")
	}
	h.Send("n-2", 1, &pb.ServerMessage{}) // Node n-2 has no session.
}

// TestDuplicateAgentIsRejectedWhileOriginalIsAlive connects two agents with the same node identity
// from different locations. Whether the hub admits the second agent depends on whether the first
// still responds.
func TestDuplicateAgentIsRejectedWhileOriginalIsAlive(t *testing.T) {
	first := AgentLocation{Host: "h1", Addr: "10.0.0.1:7301", BootID: "b1", DataDirID: "f1"}
	copied := AgentLocation{Host: "h2", Addr: "10.0.0.2:7301", BootID: "b2", DataDirID: "f2"}
	rebooted := AgentLocation{Host: "h1", Addr: "10.0.0.1:7301", BootID: "b3", DataDirID: "f1"}
	deliverEvent := func(s *Session) { s.DeliverEvent(func() bool { return true }) }
	for _, c := range []struct {
		what   string
		next   AgentLocation
		during func(h *Hub, s *Session) // acts on the first session while the second agent waits
		want   string
	}{
		{"the agent was started again", first, nil, ""},
		{"it moved to another address", AgentLocation{Host: "new-name", Addr: "10.9.9.9:1", BootID: "b1", DataDirID: "f1"}, nil, ""},
		{"an older agent", AgentLocation{Addr: "10.0.0.2:7301"}, nil, ""},
		{"the host was started again, and its old stream ends", rebooted, func(h *Hub, s *Session) { h.RemoveSession(s) }, ""},
		{"a copy beside the first", copied, func(_ *Hub, s *Session) { deliverEvent(s) },
			"data-dir: host h1 (10.0.0.1:7301) is already connected as node gpu-1, and host h2 (10.0.0.2:7301) is using a copy of the same node identity " +
				"(hint: on h2 (10.0.0.2:7301), start the agent with a new --data-dir and a join token (llmos token create --role agent); if node gpu-1 has moved to that host, first stop the old agent on h1 (10.0.0.1:7301))"},
	} {
		h := NewHub(noNodes)
		s := mustOpenSession(t, h, "n-1", first)
		newcomer := make(chan error, 1)
		go func() {
			next, err := h.OpenSession(context.Background(), &pb.Node{Id: "n-1", Name: "gpu-1"}, c.next, LastKnownNode{})
			if (next == nil) != (err != nil) {
				t.Errorf("%s: OpenSession() = %v, %v, want either a session or an error", c.what, next, err)
			}
			newcomer <- err
		}()
		if c.during != nil {
			wait.For(t, "the second agent to wait for a message from the first", s.hasMessageWaiter)
			c.during(h, s)
		}
		got := ""
		if err := <-newcomer; err != nil {
			got = err.Error()
		}
		if got != c.want || c.want != "" && isClosed(s) {
			t.Errorf("%s: OpenSession() error = %q, want %q; first session closed = %v, want it open after a rejection", c.what, got, c.want, isClosed(s))
		}
	}
}

// hasMessageWaiter reports whether a goroutine is waiting for the agent's next message.
func (s *Session) hasMessageWaiter() bool {
	s.postMu.Lock()
	defer s.postMu.Unlock()
	return s.nextMessage != nil
}

// TestDuplicateAgentIsDetectedFromNodeRecordWithoutSession covers a node that has no session, as
// after a leader change or a broken connection. The hub compares the connecting agent's location
// with the node's record to detect a cloned identity.
func TestDuplicateAgentIsDetectedFromNodeRecordWithoutSession(t *testing.T) {
	first := AgentLocation{Host: "h1", Addr: "10.0.0.1:7301", BootID: "b1", DataDirID: "f1"}
	with := func(change func(*AgentLocation)) AgentLocation { p := first; change(&p); return p }
	const waits, ready, given = "node gpu-1 last connected from host h1 (10.0.0.1:7301)", 0, 2
	for _, c := range []struct {
		what string
		next AgentLocation
		want [3]bool // whether the agent is admitted if the node is ready, unreachable with tasks, or unreachable with its tasks lost
	}{
		{"the first comes back", first, [3]bool{true, true, true}},
		{"its host was started again", with(func(p *AgentLocation) { p.BootID = "b2" }), [3]bool{true, true, true}},
		{"and its file system has another number", with(func(p *AgentLocation) { p.BootID, p.DataDirID = "b2", "f7" }), [3]bool{true, true, true}},
		{"it has another address", with(func(p *AgentLocation) { p.Addr = "10.0.0.7:7301" }), [3]bool{true, true, true}},
		{"started again under another address", with(func(p *AgentLocation) { p.BootID, p.Addr = "b2", "10.0.0.7:7301" }), [3]bool{false, true, true}},
		{"a copy of its folder", AgentLocation{Host: "h2", Addr: "10.0.0.2:7301", BootID: "b2", DataDirID: "f2"}, [3]bool{false, false, true}},
		{"a copy of its whole disk", AgentLocation{Host: "h2", Addr: "10.0.0.2:7301", BootID: "b2", DataDirID: "f1"}, [3]bool{false, false, true}},
		{"an older agent", AgentLocation{Addr: "10.0.0.2:7301"}, [3]bool{true, true, true}},
	} {
		for when, want := range c.want {
			_, err := NewHub(noNodes).OpenSession(context.Background(), &pb.Node{Id: "n-1", Name: "gpu-1"}, c.next, LastKnownNode{AgentLocation: first, Ready: when == ready, HasLiveTasks: when != given})
			if (err == nil) != want || err != nil && (fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE || !strings.Contains(err.Error(), waits)) {
				t.Errorf("%s, node state %d: OpenSession() returned %v, want accepted = %v (otherwise an UNAVAILABLE error)", c.what, when, err, want)
			}
		}
	}
}
