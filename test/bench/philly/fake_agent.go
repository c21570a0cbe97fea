package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/transport"
)

// fakeAgent joins the cluster like a real agent but runs no processes. The agent reports each task
// as running as soon as the task is assigned, and as succeeded after the duration given in the
// task's command.
type fakeAgent struct {
	stream grpc.BidiStreamingClient[pb.AgentMessage, pb.ServerMessage]
	conn   *grpc.ClientConn
	cancel context.CancelFunc

	mu              sync.Mutex
	reports         []*pb.TaskReport
	reportsReady    chan struct{} // capacity 1; signals that reports are queued
	changed         chan struct{} // capacity 1; signals that a job ended or the stream failed
	seen            map[string]bool
	started         map[string]time.Time // by job name
	finishedByBatch map[uint64]int       // number of finished jobs in each report batch, by sequence number
	done            int                  // finished jobs that the server has committed
	err             error
}

func joinFakeAgent(ctx context.Context, cluster *rig.Cluster, cpus int64) (*fakeAgent, error) {
	shown, err := cluster.Token(ctx, "agent")
	if err != nil {
		return nil, fmt.Errorf("make a token: %w", err)
	}
	token, err := transport.ParseToken(shown)
	if err != nil {
		return nil, err
	}
	const id = "n-0000000bench"
	addr := cluster.Servers[0].Addr
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: pb.MemberRole_MEMBER_ROLE_AGENT,
		MemberID: id, Hosts: []string{"127.0.0.1"}})
	if err != nil {
		return nil, fmt.Errorf("join a host: %w", err)
	}
	conn, err := transport.NewGRPCClient(addr, joined.Credentials, pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	h := &fakeAgent{conn: conn, cancel: cancel, reportsReady: make(chan struct{}, 1), changed: make(chan struct{}, 1),
		seen: map[string]bool{}, started: map[string]time.Time{}, finishedByBatch: map[uint64]int{}}
	if h.stream, err = pb.NewSessionServiceClient(conn).Connect(ctx); err != nil {
		h.close()
		return nil, fmt.Errorf("open a session: %w", err)
	}
	node := &pb.Node{Id: id, Name: "bench", Addr: "127.0.0.1:1", BootId: "boot", CpuMilli: cpus * 1000, MemoryBytes: 4 << 40,
		PortMin: 20000, PortMax: 29999, NumaNodes: 1}
	hello := &pb.Hello{Node: node, Protocol: compat.ProtocolVersion, ClusterId: joined.Credentials.Identity().ClusterID}
	if err := h.stream.Send(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}}); err != nil {
		h.close()
		return nil, fmt.Errorf("say hello: %w", err)
	}
	go h.send(ctx)
	go h.receive(ctx)
	return h, nil
}

func (f *fakeAgent) close() {
	f.cancel()
	_ = f.conn.Close()
}

const heartbeatInterval = 500 * time.Millisecond

// send sends periodic heartbeats, and sends reports as soon as they are queued. No other goroutine
// sends on the stream.
func (f *fakeAgent) send(ctx context.Context) {
	beat := time.NewTicker(heartbeatInterval)
	defer beat.Stop()
	for seq := uint64(1); ; {
		m := &pb.AgentMessage{Message: &pb.AgentMessage_Heartbeat{Heartbeat: &pb.Heartbeat{}}}
		select {
		case <-ctx.Done():
			return
		case <-beat.C:
		case <-f.reportsReady:
			f.mu.Lock()
			reports := f.reports
			f.reports = nil
			for _, r := range reports {
				if r.State == pb.TaskState_TASK_STATE_SUCCEEDED {
					f.finishedByBatch[seq]++
				}
			}
			f.mu.Unlock()
			if len(reports) == 0 {
				continue
			}
			m = &pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: &pb.Reports{Seq: seq, Reports: reports}}}
			seq++
		}
		if err := f.stream.Send(m); err != nil {
			f.fail(err)
			return
		}
	}
}

func (f *fakeAgent) queueReport(r *pb.TaskReport) {
	f.mu.Lock()
	f.reports = append(f.reports, r)
	f.mu.Unlock()
	notify(f.reportsReady)
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func (f *fakeAgent) fail(err error) {
	f.mu.Lock()
	if f.err == nil {
		f.err = err
	}
	f.mu.Unlock()
	notify(f.changed)
}

func (f *fakeAgent) receive(ctx context.Context) {
	for acked := uint64(0); ; {
		m, err := f.stream.Recv()
		if err != nil {
			f.fail(err)
			return
		}
		for _, a := range m.GetDesired().GetAssignments() {
			f.handleAssignment(ctx, a)
		}
		if ack := m.GetAcknowledge(); ack != nil {
			f.mu.Lock()
			for ; acked < ack.Seq; acked++ {
				f.done += f.finishedByBatch[acked+1]
				delete(f.finishedByBatch, acked+1)
			}
			f.mu.Unlock()
			notify(f.changed)
		}
	}
}

func (f *fakeAgent) handleAssignment(ctx context.Context, a *pb.Assignment) {
	t := a.Task
	if t.Desired == pb.TaskDesired_TASK_DESIRED_STOP {
		f.fail(fmt.Errorf("task %s is to be stopped", t.Id))
		return
	}
	f.mu.Lock()
	known := f.seen[t.Id]
	f.seen[t.Id] = true
	if !known {
		f.started[a.JobName] = time.Now()
	}
	f.mu.Unlock()
	if known {
		return
	}
	run, err := time.ParseDuration(a.Role.GetCommand()[1])
	if err != nil {
		f.fail(err)
		return
	}
	f.queueReport(&pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_RUNNING, StartedMs: time.Now().UnixMilli()})
	time.AfterFunc(run, func() {
		f.queueReport(&pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_SUCCEEDED, EndedMs: time.Now().UnixMilli()})
	})
}

// waitDone waits until the server has committed the completion of the given number of jobs.
func (f *fakeAgent) waitDone(ctx context.Context, jobs int) error {
	for {
		f.mu.Lock()
		done, err := f.done, f.err
		f.mu.Unlock()
		switch {
		case err != nil:
			return fmt.Errorf("the host's session: %w", err)
		case done >= jobs:
			return nil
		}
		select {
		case <-f.changed:
		case <-ctx.Done():
			return fmt.Errorf("%d of %d workloads have ended: %w", done, jobs, context.Cause(ctx))
		}
	}
}
