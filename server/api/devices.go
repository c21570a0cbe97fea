package api

import (
	"context"
	"strings"
	"time"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Timeouts for calls to an agent on behalf of an operator.
const (
	divideGPUTimeout = 2 * time.Minute // creating or destroying each slice takes seconds
	repairTimeout    = 20 * time.Second
	nodeTestTimeout  = 75 * time.Second // the agent finishes a test within a minute
)

// DivideGPU makes a node's agent partition a GPU into MIG slices. The state must show no allocation
// on the GPU. The agent checks again, because only the agent has a current view of the running
// tasks.
func (s *clusterService) DivideGPU(ctx context.Context, req *pb.DivideGPURequest) (*pb.DivideGPUResponse, error) {
	if err := checkFieldLength("device_id", req.GetDeviceId(), maxNameLen); err != nil {
		return nil, err
	}
	if err := validateMIGProfiles(req.GetProfiles()); err != nil {
		return nil, err
	}
	st, node, err := s.findReadyNode(ctx, req.GetNodeId())
	if err != nil {
		return nil, err
	}
	gpu, err := resolveGPUUUID(node, req.GetDeviceId())
	if err != nil {
		return nil, err
	}
	if err := checkGPUUnallocated(st, node, gpu); err != nil {
		return nil, err
	}
	agent, err := s.agentClient(node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, divideGPUTimeout)
	defer cancel()
	resp, err := agent.DivideGPU(ctx, &pb.DivideGPURequest{NodeId: node.Id, DeviceId: gpu, Profiles: req.Profiles})
	if err != nil {
		return nil, translateAgentError(node, err)
	}
	s.log.Info("GPU MIG partitioning changed", "node", node.Id, "name", node.Name, "gpu", gpu, "profiles", strings.Join(req.Profiles, ","), "user", callerUserID(ctx))
	return resp, nil
}

// RepairNode makes a node's agent clear the XID errors recorded for the node or for one device,
// after a repair.
func (s *clusterService) RepairNode(ctx context.Context, req *pb.RepairNodeRequest) (*pb.RepairNodeResponse, error) {
	_, node, err := s.findReadyNode(ctx, req.GetNodeId())
	if err != nil {
		return nil, err
	}
	id := ""
	if req.GetDeviceId() != "" {
		if id, err = resolveDeviceID(node, req.GetDeviceId()); err != nil {
			return nil, err
		}
	}
	agent, err := s.agentClient(node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, repairTimeout)
	defer cancel()
	resp, err := agent.RepairNode(ctx, &pb.RepairNodeRequest{NodeId: node.Id, DeviceId: id})
	if err != nil {
		return nil, translateAgentError(node, err)
	}
	s.log.Info("node repaired", "node", node.Id, "name", node.Name, "device", id, "cleared", len(resp.Cleared), "user", callerUserID(ctx))
	return resp, nil
}

// TestNode makes a node's agent run the node's self-test.
func (s *clusterService) TestNode(ctx context.Context, req *pb.TestNodeRequest) (*pb.TestNodeResponse, error) {
	_, node, err := s.findReadyNode(ctx, req.GetNodeId())
	if err != nil {
		return nil, err
	}
	agent, err := s.agentClient(node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, nodeTestTimeout)
	defer cancel()
	resp, err := agent.TestNode(ctx, &pb.TestNodeRequest{NodeId: node.Id})
	return resp, translateAgentError(node, err)
}

// findReadyNode looks up a node by ID or name. It returns an error if the node is not ready.
func (s *clusterService) findReadyNode(ctx context.Context, name string) (*state.State, *pb.Node, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, nil, err
	}
	node, err := findNode(st, name)
	if err != nil {
		return nil, nil, err
	}
	if node.State != pb.NodeState_NODE_STATE_READY {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s is %s", node.Name, state.EnumText(node.State)).
			Hint("start the node's agent first").At("node_id", 0)
	}
	return st, node, nil
}

func (s *clusterService) agentClient(node *pb.Node) (pb.AgentServiceClient, error) {
	conn, err := s.b.AgentConn(node)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to node %s: %w", node.Name, err)
	}
	return pb.NewAgentServiceClient(conn), nil
}

const (
	maxMIGProfiles       = 16 // slices per GPU
	maxMIGProfileNameLen = 32
)

// validateMIGProfiles checks the number of MIG profiles for one GPU and the length of each name.
func validateMIGProfiles(profiles []string) error {
	if len(profiles) > maxMIGProfiles {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%d MIG instances were requested for one GPU; the limit is %d", len(profiles), maxMIGProfiles).At("profiles", 0)
	}
	for _, p := range profiles {
		if p == "" || len(p) > maxMIGProfileNameLen {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid MIG profile %.40q", p).At("profiles", 0).Hint("use a profile such as 1g.10gb")
		}
	}
	return nil
}

// translateAgentError converts the error of an agent call for the client. A rejection by the agent
// is passed through. An unreachable agent becomes CONFLICT instead of UNAVAILABLE, because the
// cluster is available and an immediate retry would not help.
func translateAgentError(node *pb.Node, err error) error {
	if err == nil {
		return nil
	}
	err = fault.Crossed(err, true)
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_UNKNOWN, pb.ErrorKind_ERROR_KIND_TIMEOUT:
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s (%s) did not respond; the operation may or may not have been applied", node.Name, node.Addr).
			Hint("check the agent's log; to see the current device state, run: llmos devices %s", node.Name)
	}
	return err
}
