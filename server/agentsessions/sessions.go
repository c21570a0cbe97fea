package agentsessions

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Limits for agent sessions.
const (
	MaxSessions   = 16384
	sendQueueSize = 256 // messages queued per agent; the session ends on overflow
)

// livenessTimeout is how long to wait for a message on a node's existing session when an agent at
// another location claims the node. The timeout exceeds the heartbeat interval, but is shorter than
// the five seconds that an agent waits for a welcome.
const livenessTimeout = 4 * time.Second

// Hub holds the agent sessions of one leader term, at most one per node.
type Hub struct {
	nodeCount uint32 // nodes in the cluster at the start of the term

	mu                sync.Mutex
	lastSessionNumber uint64
	sessions          map[string]*Session

	heartbeatMu     sync.Mutex
	heartbeats      []Heartbeat
	spareHeartbeats []Heartbeat // buffer last returned by DrainHeartbeats, for reuse
}

// Session is one agent's open stream.
type Session struct {
	Node   string
	Number uint64 // increases with each session of the term
	Out    chan *pb.ServerMessage

	endOnce sync.Once
	Done    chan struct{} // closed to end the session
	Err     error         // set before Done is closed

	location      AgentLocation
	streamClosed  chan struct{} // closed when the stream has ended
	postMu        sync.Mutex    // held while an event is delivered
	superseded    bool
	nextMessage   chan struct{} // closed at the agent's next message; nil if there is no waiter
	heartbeatSlot int           // 1-based index in Hub.heartbeats; may be stale after DrainHeartbeats
	acked         atomic.Uint64 // last acknowledged sequence number
}

// markSuperseded stops event delivery from a replaced session. Events of the old session must not
// reach the controller after the hello of the new session.
func (s *Session) markSuperseded() {
	s.postMu.Lock()
	defer s.postMu.Unlock()
	s.superseded = true
}

// waitForActivity reports whether the agent sends a message within livenessTimeout.
func (s *Session) waitForActivity(ctx context.Context) bool {
	s.postMu.Lock()
	if s.nextMessage == nil {
		s.nextMessage = make(chan struct{})
	}
	nextMessage := s.nextMessage
	s.postMu.Unlock()
	timer := time.NewTimer(livenessTimeout)
	defer timer.Stop()
	select {
	case <-nextMessage:
		return true
	case <-s.streamClosed:
	case <-timer.C:
	case <-ctx.Done():
	}
	return false
}

// DeliverEvent calls deliver and returns the result. If the session has been replaced, DeliverEvent
// returns false without calling deliver.
func (s *Session) DeliverEvent(deliver func() bool) bool {
	s.postMu.Lock()
	defer s.postMu.Unlock()
	if s.nextMessage != nil {
		close(s.nextMessage)
		s.nextMessage = nil
	}
	return !s.superseded && deliver()
}

// NewHub returns an empty Hub for a cluster with the given nodes.
func NewHub(nodes iter.Seq[*pb.Node]) *Hub {
	h := &Hub{sessions: map[string]*Session{}}
	for range nodes {
		h.nodeCount++
	}
	return h
}

// OpenSession starts a session for node. An existing session of the node is terminated and delivers
// no more events. However, if the existing session's agent is alive at another location, the data
// directory has been copied and the new session is rejected. last is the state's record of the
// node.
func (h *Hub) OpenSession(ctx context.Context, node *pb.Node, from AgentLocation, last LastKnownNode) (*Session, error) {
	h.mu.Lock()
	old := h.sessions[node.GetId()]
	h.mu.Unlock()
	if old != nil && !old.location.isSameAgent(from) && old.waitForActivity(ctx) {
		return nil, duplicateIdentityError(node, old.location, from)
	}
	if !last.allowsConnectFrom(from) {
		return nil, nodeMovedError(node, last.AgentLocation, from)
	}
	s, old, err := h.replaceSession(node.GetId(), from)
	if old != nil {
		old.markSuperseded()
	}
	return s, err
}

func (h *Hub) replaceSession(node string, from AgentLocation) (s, old *Session, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	old = h.sessions[node]
	if old == nil && len(h.sessions) >= MaxSessions {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the leader has reached its limit of %d connected agents", MaxSessions)
	}
	if old != nil {
		old.terminate(fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "a newer session of node %s has replaced this session", node))
	}
	h.lastSessionNumber++
	s = &Session{Node: node, Number: h.lastSessionNumber, location: from, Out: make(chan *pb.ServerMessage, sendQueueSize), Done: make(chan struct{}), streamClosed: make(chan struct{})}
	h.sessions[node] = s
	return s, old, nil
}

// HasSession reports whether a node has a session.
func (h *Hub) HasSession(node string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.sessions[node] != nil
}

// RemoveSession removes a session whose stream has ended, unless a newer session has replaced it.
func (h *Hub) RemoveSession(s *Session) {
	close(s.streamClosed)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sessions[s.Node] == s {
		delete(h.sessions, s.Node)
	}
}

// Send queues a message for a session without blocking. The message is dropped if the session has
// ended. If the queue is full, the session is terminated, and the agent reconnects and receives its
// full set of tasks.
func (h *Hub) Send(node string, number uint64, m *pb.ServerMessage) {
	h.mu.Lock()
	s, open := h.sessions[node], uint32(len(h.sessions))
	h.mu.Unlock()
	if s == nil || s.Number != number {
		return
	}
	if w := m.GetWelcome(); w != nil {
		w.Nodes = max(h.nodeCount, open)
	} else if a := m.GetAcknowledge(); a != nil {
		s.acked.Store(a.Seq)
	}
	s.enqueueMessage(m)
}

func (s *Session) enqueueMessage(m *pb.ServerMessage) {
	select {
	case s.Out <- m:
	default:
		s.terminate(fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "node %s is reading messages too slowly: %d messages are queued", s.Node, sendQueueSize))
	}
}

// TerminateSession ends the node's session with the given number. The agent receives reason as the
// error.
func (h *Hub) TerminateSession(node string, number uint64, reason error) {
	h.mu.Lock()
	s := h.sessions[node]
	h.mu.Unlock()
	if s != nil && s.Number == number {
		s.terminate(reason)
	}
}

// terminate ends the session. The agent receives reason as the error.
func (s *Session) terminate(reason error) {
	s.endOnce.Do(func() {
		s.Err = reason
		close(s.Done)
	})
}
