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
	"llmos/proto/taskconventions"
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
	choice := host.Choose(nil, nil)
	report := &pb.TaskNetwork{Source: choice.Source, Problem: choice.Problem, Remedy: choice.Remedy}
	for _, a := range choice.Listeners {
		report.Interfaces = append(report.Interfaces, &pb.TaskInterface{Name: a.Interface, Address: a.IP().String()})
	}
	rdma := r.readRDMA()
	report.RdmaDevices = rdma.Devices
	report.RdmaProblem = rdma.Problem
	report.RdmaLibraryProblem = rdma.LibraryProblem
	if len(rdma.Devices) > 0 {
		report.RdmaSettings = rdmaSettings(host)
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

// rdmaSettings returns TaskNetwork.rdma_settings.
func rdmaSettings(host tasknet.Host) map[string]string {
	settings := map[string]string{}
	for _, name := range taskconventions.NCCLRDMAVariables {
		for _, from := range []tasknet.Settings{host.Conf, host.Flags} {
			if from[name] != "" {
				settings[name] = from[name]
			}
		}
	}
	return settings
}
