package cluster

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// Agent is a scripted agent. It joins the cluster with an arbitrary node description and sends only
// the messages that the test requests. It runs no tasks.
type Agent struct {
	Node *pb.Node

	c     *Cluster
	creds *transport.Credentials
}

// Session is an open session of a scripted agent. It records the server's messages and sends
// heartbeats until StopHeartbeats is called.
type Session struct {
	t                  testing.TB
	stream             grpc.BidiStreamingClient[pb.AgentMessage, pb.ServerMessage]
	conn               *grpc.ClientConn
	cancel             context.CancelFunc
	heartbeatsStopped  chan struct{}
	stopHeartbeatsOnce sync.Once
	sendMu             sync.Mutex // serializes sends on stream
	seq                uint64

	mu          sync.Mutex
	changed     chan struct{} // closed and replaced whenever a field below changes
	welcome     *pb.Welcome
	full        bool                      // the full desired set has arrived
	assignments map[string]*pb.Assignment // latest assignment by task ID
	forgotten   map[string]bool
	revoked     []*pb.ShutNode // latest list received from the server
	acked       uint64
	ended       error
}

// Agent joins a scripted agent whose node has the given number of CPUs and whole GPUs, and 64 GiB
// of memory.
func (c *Cluster) Agent(name string, cpus int64, gpus int) *Agent {
	c.t.Helper()
	token, err := transport.ParseToken(c.Token(pb.MemberRole_MEMBER_ROLE_AGENT))
	if err != nil {
		c.t.Fatal(err)
	}
	var random [6]byte
	_, _ = rand.Read(random[:])
	id := "n-" + hex.EncodeToString(random[:])
	joined, err := transport.Join(c.Context(), transport.JoinRequest{Addrs: c.Addrs(), Token: token,
		Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id, Hosts: []string{"127.0.0.1"}})
	if err != nil {
		c.t.Fatalf("agent %s cannot join: %v", name, err)
	}
	node := &pb.Node{Id: id, Name: name, Addr: "127.0.0.1:1", BootId: "boot-" + name, CpuMilli: cpus * 1000,
		MemoryBytes: 64 << 30, PortMin: 20000, PortMax: 29999, NumaNodes: 1}
	for i := range gpus {
		node.Devices = append(node.Devices, &pb.Device{Id: fmt.Sprintf("GPU-%s-%d", name, i), Kind: "gpu", Vendor: "scripted",
			Model: "H100-80GB", MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(i), NumaNode: -1})
	}
	return &Agent{Node: node, c: c, creds: joined.Credentials}
}

// Credentials returns the credentials that the agent presents to servers.
func (a *Agent) Credentials() *transport.Credentials { return a.creds }

// Connect opens a session with the leader and waits for the full desired set. The Hello message
// reports the given tasks.
func (a *Agent) Connect(tasks ...*pb.TaskReport) *Session {
	a.c.t.Helper()
	var s *Session
	wait.For(a.c.t, "a session of "+a.Node.Name, func() bool {
		s = a.dial(a.c.Leader().Addr(), tasks)
		return s.waitForFullSet()
	})
	return s
}

// Dial opens a session with the server at addr and returns without waiting. Use Session.Err to
// check for failure.
func (a *Agent) Dial(addr string, tasks ...*pb.TaskReport) *Session {
	a.c.t.Helper()
	return a.dial(addr, tasks)
}

func (a *Agent) dial(addr string, tasks []*pb.TaskReport) *Session {
	conn, err := transport.NewGRPCClient(addr, a.creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		a.c.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Session{t: a.c.t, conn: conn, cancel: cancel, heartbeatsStopped: make(chan struct{}), changed: make(chan struct{}),
		assignments: map[string]*pb.Assignment{}, forgotten: map[string]bool{}}
	a.c.t.Cleanup(s.Drop)
	if s.stream, err = pb.NewSessionServiceClient(conn).Connect(ctx); err != nil {
		s.ended = err
		return s
	}
	hello := &pb.Hello{Node: a.Node, Protocol: compat.ProtocolVersion, Tasks: tasks, ClusterId: a.creds.Identity().ClusterID}
	_ = s.stream.Send(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}}) // Recv returns the cause of a failure
	go s.receive()
	return s
}

// waitForFullSet waits for the full desired set. It returns false if the session has ended.
func (s *Session) waitForFullSet() bool {
	s.await("the full desired set", func() bool { return s.full || s.ended != nil })
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended == nil
}

func (s *Session) receive() {
	for {
		m, err := s.stream.Recv()
		s.mu.Lock()
		if err != nil {
			s.ended = fault.From(err)
		} else if w := m.GetWelcome(); w != nil {
			s.welcome = w
			go s.sendHeartbeats(time.Duration(w.HeartbeatMs) * time.Millisecond)
		} else if d := m.GetDesired(); d != nil {
			s.applyDesired(d)
		} else if revoked := m.GetShut(); revoked != nil {
			s.revoked = revoked.Nodes
		} else if ack := m.GetAcknowledge(); ack != nil {
			s.acked = max(s.acked, ack.Seq)
		}
		close(s.changed)
		s.changed = make(chan struct{})
		s.mu.Unlock()
		if err != nil {
			return
		}
	}
}

func (s *Session) applyDesired(d *pb.Desired) {
	if d.Full {
		s.full = true
		clear(s.assignments)
	}
	for _, a := range d.Assignments {
		s.assignments[a.Task.Id] = a
	}
	for _, id := range d.Forget {
		s.forgotten[id] = true
		delete(s.assignments, id)
	}
}

func (s *Session) sendHeartbeats(every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if s.sendMessage(&pb.AgentMessage{Message: &pb.AgentMessage_Heartbeat{Heartbeat: &pb.Heartbeat{}}}) != nil {
				return
			}
		case <-s.heartbeatsStopped:
			return
		case <-s.stream.Context().Done():
			return
		}
	}
}

func (s *Session) sendMessage(m *pb.AgentMessage) error {
	s.sendMu.Lock()
	defer s.sendMu.Unlock()
	return s.stream.Send(m)
}

// await waits until condition returns true, and fails the test on timeout. It calls condition with
// s.mu held.
func (s *Session) await(what string, condition func() bool) {
	s.t.Helper()
	deadline := time.NewTimer(wait.Timeout)
	defer deadline.Stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	for !condition() {
		news := s.changed
		s.mu.Unlock()
		select {
		case <-news:
			s.mu.Lock()
		case <-deadline.C:
			s.mu.Lock()
			s.t.Fatalf("timed out after %s waiting for %s; session error: %v", wait.Timeout, what, s.ended)
		}
	}
}

// AwaitAssignment waits for an assignment of the job whose task has the given desired state.
func (s *Session) AwaitAssignment(jobID string, desired pb.TaskDesired) *pb.Assignment {
	s.t.Helper()
	var found *pb.Assignment
	s.await(fmt.Sprintf("an order %s of job %s", desired, jobID), func() bool {
		for _, id := range s.taskIDs() {
			if a := s.assignments[id]; a.Task.JobId == jobID && a.Task.Desired == desired {
				found = a
				return true
			}
		}
		return s.ended != nil
	})
	if found == nil {
		s.t.Fatalf("the session ended before an assignment for job %s: %v", jobID, s.Err())
	}
	return found
}

// taskIDs returns the sorted IDs of the assigned tasks. The caller must hold s.mu.
func (s *Session) taskIDs() []string {
	var ids []string
	for id := range s.assignments {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// AssignedTasks returns the sorted IDs of the tasks that have an assignment.
func (s *Session) AssignedTasks() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.taskIDs()
}

// Report sends the reports as one batch and waits for the acknowledgement.
func (s *Session) Report(reports ...*pb.TaskReport) {
	s.t.Helper()
	seq := s.Send(reports...)
	s.await("the acknowledgement", func() bool { return s.acked >= seq || s.ended != nil })
	if err := s.Err(); err != nil {
		s.t.Fatalf("the session ended before the acknowledgement: %v", err)
	}
}

// Send sends the reports as one batch and returns the batch's sequence number.
func (s *Session) Send(reports ...*pb.TaskReport) uint64 {
	s.seq++
	_ = s.sendMessage(&pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: &pb.Reports{Seq: s.seq, Reports: reports}}})
	return s.seq
}

// Acked returns the sequence number of the latest acknowledged batch.
func (s *Session) Acked() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.acked
}

// AwaitForget waits until the server allows the agent to delete the task's record.
func (s *Session) AwaitForget(taskID string) {
	s.t.Helper()
	s.await("leave to forget "+taskID, func() bool { return s.forgotten[taskID] || s.ended != nil })
}

// AwaitRevoked waits until the server lists the node as revoked. The joined argument selects
// whether the entry must show that the node has rejoined with a new key.
func (s *Session) AwaitRevoked(node string, joined bool) {
	s.t.Helper()
	s.await("news of node "+node, func() bool {
		return s.ended != nil || slices.ContainsFunc(s.revoked, func(n *pb.ShutNode) bool { return n.Id == node && joined == (len(n.KeySha256) > 0) })
	})
}

// StopHeartbeats stops the heartbeats but leaves the stream open.
func (s *Session) StopHeartbeats() { s.stopHeartbeatsOnce.Do(func() { close(s.heartbeatsStopped) }) }

// Drop ends the session abruptly, like a broken connection.
func (s *Session) Drop() {
	s.cancel()
	_ = s.conn.Close()
}

// AwaitEnd waits until the server ends the session and returns the reason.
func (s *Session) AwaitEnd() error {
	s.t.Helper()
	s.await("the session's end", func() bool { return s.ended != nil })
	return s.Err()
}

// Err returns the error that ended the session, or nil while the session is open.
func (s *Session) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended
}

// NewReport returns a report that task t is in the given state.
func NewReport(t *pb.Task, state pb.TaskState) *pb.TaskReport {
	return &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: state, StartedMs: 1}
}
