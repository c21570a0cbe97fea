package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/transport"
)

const (
	gpusPerNode        = 8
	maxConcurrentJoins = 6
	sampleInterval     = 10 * time.Second
	joinRetryDelay     = 200 * time.Millisecond // servers rate-limit joins per address
)

// joinAgents joins the given number of simulated agents. Each agent reports its assigned tasks as
// running and its GPUs as busy, but starts no processes.
func joinAgents(ctx context.Context, c *rig.Cluster, cl *client.Client, nodes int) error {
	numbers, failed := make(chan int), make(chan error, maxConcurrentJoins)
	var joiners sync.WaitGroup
	for range maxConcurrentJoins {
		joiners.Go(func() {
			for i := range numbers {
				if err := joinAgent(ctx, c, cl, i); err != nil {
					failed <- err
					return
				}
			}
		})
	}
	var err error
	for i := 0; i < nodes && err == nil; i++ {
		select {
		case numbers <- i:
		case err = <-failed:
		}
	}
	close(numbers)
	joiners.Wait()
	select {
	case err = <-failed:
	default:
	}
	return err
}

// joinAgent joins one simulated agent and maintains its session until ctx is done.
func joinAgent(ctx context.Context, c *rig.Cluster, cl *client.Client, number int) error {
	made, err := cl.CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_AGENT})
	if err != nil {
		return err
	}
	token, err := transport.ParseToken(made.Token)
	if err != nil {
		return err
	}
	id := fmt.Sprintf("n-%012x", number+1)
	var joined *transport.JoinResult
	for {
		joined, err = transport.Join(ctx, transport.JoinRequest{Addrs: []string{c.Servers[number%len(c.Servers)].Addr}, Token: token,
			Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id, Hosts: []string{"127.0.0.1"}})
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_LIMIT {
			break
		}
		time.Sleep(joinRetryDelay)
	}
	if err != nil {
		return fmt.Errorf("join node %d: %w", number, err)
	}
	node := &pb.Node{Id: id, Name: fmt.Sprintf("gpu-%04d", number), Addr: "127.0.0.1:1", BootId: "boot", CpuMilli: 128_000, MemoryBytes: 2 << 40,
		PortMin: 20000, PortMax: 29999, NumaNodes: 1, Os: "Debian GNU/Linux 13 (trixie)", CpuModel: "Intel Xeon Platinum 8480C", Labels: map[string]string{"rack": fmt.Sprint(number / 8)}}
	sample := &pb.NodeSample{MemoryAvailableBytes: 1 << 40, DiskFreeBytes: 1 << 42}
	for i := range gpusPerNode {
		gpu := fmt.Sprintf("GPU-%08x-5d1c-4a52-9f0b-%012x", number, i)
		node.Devices = append(node.Devices, &pb.Device{Id: gpu, Kind: "gpu", Vendor: "nvidia", Model: "H100-80GB", MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(i), NumaNode: -1})
		sample.Devices = append(sample.Devices, &pb.DeviceSample{DeviceId: gpu, Percent: int32(90 + i), MemoryUsedBytes: 70 << 30, Celsius: 64, Milliwatt: 612_000})
	}
	h := &simAgent{cluster: c, creds: joined.Credentials, node: node, sample: sample, tasks: map[string]*pb.TaskReport{}}
	if err := h.connect(ctx); err != nil {
		return err
	}
	go func() {
		for h.serve(ctx); ctx.Err() == nil; h.serve(ctx) {
			for h.connect(ctx) != nil && ctx.Err() == nil { // the leader has changed, or an election is in progress
				time.Sleep(joinRetryDelay)
			}
		}
	}()
	return nil
}

type simAgent struct {
	cluster *rig.Cluster
	creds   *transport.Credentials
	node    *pb.Node
	sample  *pb.NodeSample
	tasks   map[string]*pb.TaskReport // running tasks by ID

	mu     sync.Mutex // serializes sends on stream
	stream grpc.BidiStreamingClient[pb.AgentMessage, pb.ServerMessage]
	conn   *grpc.ClientConn
}

// connect opens a session with the leader.
func (s *simAgent) connect(ctx context.Context) error {
	leader, err := s.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	conn, err := transport.NewGRPCClient(leader.Addr, s.creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		return err
	}
	stream, err := pb.NewSessionServiceClient(conn).Connect(ctx)
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	s.mu.Lock()
	if s.conn != nil {
		_ = s.conn.Close() // the previous session has ended
	}
	s.stream, s.conn = stream, conn
	s.mu.Unlock()
	return s.send(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: &pb.Hello{Node: s.node, ClusterId: s.creds.Identity().ClusterID, Tasks: slices.Collect(maps.Values(s.tasks))}}})
}

func (s *simAgent) send(m *pb.AgentMessage) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stream.Send(m)
}

// serve handles server messages until the session ends.
func (s *simAgent) serve(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for seq := uint64(1); ; {
		m, err := s.stream.Recv()
		if err != nil {
			return
		}
		if w := m.GetWelcome(); w != nil {
			go s.sendHeartbeats(ctx, time.Duration(w.HeartbeatMs)*time.Millisecond)
		}
		var reports []*pb.TaskReport
		for _, a := range m.GetDesired().GetAssignments() {
			if t := a.Task; s.tasks[t.Id] == nil {
				s.tasks[t.Id] = &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_RUNNING, StartedMs: time.Now().UnixMilli()}
				reports = append(reports, s.tasks[t.Id])
			}
		}
		if len(reports) > 0 && s.send(&pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: &pb.Reports{Seq: seq, Reports: reports}}}) == nil {
			seq++
		}
	}
}

func (s *simAgent) sendHeartbeats(ctx context.Context, every time.Duration) {
	beat, look := time.NewTicker(every), time.NewTicker(sampleInterval)
	defer beat.Stop()
	defer look.Stop()
	m := &pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: &pb.Telemetry{Node: s.sample}}}
	for s.send(m) == nil {
		m = &pb.AgentMessage{Message: &pb.AgentMessage_Heartbeat{Heartbeat: &pb.Heartbeat{TimeMs: time.Now().UnixMilli()}}}
		select {
		case <-beat.C:
		case <-look.C:
			m = &pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: &pb.Telemetry{Node: s.sample}}}
		case <-ctx.Done():
			return
		}
	}
}
