package agent

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/hostcheck"
	"llmos/agent/nodestatus"
	"llmos/agent/tasknet"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const taskNetworkInterval = 10 * time.Second

// taskNetworkReporter maintains Node.task_network and Node.addresses.
type taskNetworkReporter struct {
	node     *nodestatus.NodeRecord
	network  *tasknet.Monitor
	readRDMA func() hostcheck.RDMAStatus
	log      *slog.Logger
}

func newTaskNetworkReporter(cfg Config, node *nodestatus.NodeRecord, network *tasknet.Monitor) *taskNetworkReporter {
	host := hostcheck.LocalHost()
	switchManagers := host.FindSwitchManagers()
	readRDMA := func() hostcheck.RDMAStatus { return host.ReadRDMA(cfg.TaskUser, switchManagers) }
	return &taskNetworkReporter{node: node, network: network, readRDMA: readRDMA, log: cfg.Log}
}

func (r *taskNetworkReporter) run(ctx context.Context) {
	runPeriodically(ctx, taskNetworkInterval, func(time.Time) { r.refresh() })
}

func (r *taskNetworkReporter) refresh() {
	if addresses := transport.HostAddresses(); !slices.Equal(addresses, r.node.Current().GetAddresses()) {
		r.node.Update(func(n *pb.Node) { n.Addresses = addresses })
	}
	host := r.network.Host()
	report := host.Choose(nil, nil).Report(host.Flags, host.Conf)
	report.SelectableAddresses = host.SelectableAddresses()
	rdma := r.readRDMA()
	report.RdmaDevices = rdma.Devices
	report.RdmaProblem = rdma.Problem
	report.RdmaLibraryProblem = rdma.LibraryProblem
	if len(rdma.Devices) == 0 {
		report.RdmaSettings = nil
	}
	old := r.node.Current().GetTaskNetwork()
	if proto.Equal(old, report) {
		return
	}
	if report.Problem != "" && report.Problem != old.GetProblem() {
		r.log.Warn("jobs on several nodes may hang or be slow on this node", "why", report.Problem, "fix", report.Remedy)
	}
	r.node.Update(func(n *pb.Node) { n.TaskNetwork = report })
}

func (sup *supervisor) setTaskNetwork(e taskNetworkEvent) {
	if t := sup.tasks[e.id]; t != nil {
		t.network = e.network
	}
}
