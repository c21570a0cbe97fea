package pools

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// connectAgent joins a simulated agent, which sends one sample and stays connected until ctx is done.
func connectAgent(ctx context.Context, server string, token transport.Token, number int) error {
	id := fmt.Sprintf("n-%012x", number)
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: []string{server}, Token: token, Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id})
	if err != nil {
		return err
	}
	conn, err := transport.NewGRPCClient(server, joined.Credentials, pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	stream, err := pb.NewSessionServiceClient(conn).Connect(ctx)
	if err != nil {
		return err
	}
	gpu := &pb.Device{Id: "gpu-" + id, Kind: "gpu", Model: fmt.Sprintf("model-%d", number%7), MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK}
	node := &pb.Node{Id: id, Name: fmt.Sprintf("spot-%d", number), Addr: "127.0.0.1:1", BootId: "boot", CpuMilli: 8000, MemoryBytes: 1 << 36, PortMin: 20000, PortMax: 20099, Devices: []*pb.Device{gpu}}
	hello := &pb.Hello{Node: node, ClusterId: joined.ClusterID, Protocol: compat.ProtocolVersion, Host: node.Name, Folder: id}
	if err := stream.Send(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}}); err != nil {
		return err
	}
	if _, err := stream.Recv(); err != nil {
		return err
	}
	sample := &pb.NodeSample{MemoryAvailableBytes: 1 << 35, Devices: []*pb.DeviceSample{{DeviceId: gpu.Id, Percent: 90}}}
	return stream.Send(&pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: &pb.Telemetry{Node: sample}}})
}

func readMetrics(addr string) (string, error) {
	resp, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return string(text), err
}

// seriesNames returns the name and labels of each series that a server exports.
func seriesNames(addr string) (names []string, err error) {
	text, err := readMetrics(addr)
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "#") {
			names = append(names, line[:strings.LastIndex(line, " ")])
		}
	}
	return names, err
}

// A server admits 10 agents per second from one address, after a burst of 50.
var agents = flag.Int("agents", 50, "number of simulated agents, a multiple of 50")

func TestEphemeralNodesLeaveNoTrace(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	const wave = 50
	metrics := fixture.FreeAddr(t)
	c := fixture.Start(t, rig.Config{Servers: 1, ExtraServerArgs: []string{"--metrics", metrics}})
	token, err := transport.ParseToken(strings.TrimSpace(c.MustRun("token", "create", "--role", "agent", "--reusable", "--ephemeral", "--quiet")))
	c.Must(err)
	count := func() int {
		resp, err := pb.NewClusterServiceClient(c.API).ListNodes(c.Ctx, &pb.ListNodesRequest{})
		c.Must(err)
		return len(resp.Nodes)
	}
	before, err := seriesNames(metrics)
	c.Must(err)

	for first := 0; first < *agents; first += wave {
		ctx, leave := context.WithCancel(c.Ctx)
		var joins errgroup.Group
		joins.SetLimit(4)
		for i := range wave {
			joins.Go(func() error { return connectAgent(ctx, c.Servers[0].Addr, token, first+i) })
		}
		c.Must(joins.Wait())
		wait.For(t, "the nodes to register", func() bool { return count() == first+wave })
		leave()
	}
	during, err := seriesNames(metrics)
	if c.Must(err); len(during) <= len(before) {
		t.Fatalf("the server exports %d series with the nodes and %d without, want more", len(during), len(before))
	}
	c.MustRun("config", "set", "ephemeral_retention=1s")
	wait.For(t, "the removal of the nodes", func() bool { return count() == 0 })
	remaining := 0
	wait.NoError(t, func() error {
		after, err := seriesNames(metrics)
		remaining = len(after)
		if added := slices.DeleteFunc(after, func(name string) bool { return slices.Contains(before, name) }); len(added) > 0 {
			return fmt.Errorf("the series %q remain", added)
		}
		return err
	})
	t.Logf("%d agents; %d series before, %d with the nodes and %d after", *agents, len(before), len(during), remaining)
}
