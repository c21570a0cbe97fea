package api

import (
	"context"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/server/auth"
)

// removalLoss returns what the removal of n would lose. Only a caller who may manage nodes gets names.
func removalLoss(ctx context.Context, content *state.ContentIndex, n *pb.Node, servers []*pb.ServerStatus) *pb.RemovalLoss {
	loss := content.RemovalLoss(n)
	loss.Servers = content.State().ServersOnHost(n, servers)
	if !auth.FromContext(ctx).IsAllowed(access.ManageNodes, access.RootQueue, "") {
		removal.RemoveNames(loss)
	}
	return loss
}

// RemoveNode removes a node, given by ID or name. The node must have no live tasks unless
// req.Revoke is set, and no data that would be lost unless req.Force is set. A revocation takes
// effect even if the removal is rejected.
func (s *clusterService) RemoveNode(ctx context.Context, req *pb.RemoveNodeRequest) (*pb.RemoveNodeResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	node, err := findUniqueNode(st, req.GetNodeId())
	if err != nil {
		return nil, err
	}
	// The state machine repeats this check when it applies the removal, because another copy can
	// be lost in the meantime.
	last := st.LastCopies(node.Id)
	f := state.LocalDataFault(node)
	if last != nil {
		f = state.LastCopiesFault(node, last)
	}
	rejected := f != nil && !req.GetForce()
	remove := &pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: node.Id, KeepLastCopies: !req.GetForce()}}}
	switch {
	case req.GetRevoke() && rejected:
		if _, err = commitAccessCommands(ctx, s.b, revocationCommands(ctx, st, node)); err == nil {
			f.Message = "the node's certificate was revoked, but " + f.Message
			err = fault.Of(f)
		}
	case req.GetRevoke():
		_, err = commitAccessCommands(ctx, s.b, append(revocationCommands(ctx, st, node), remove))
	case rejected && last != nil && node.State == pb.NodeState_NODE_STATE_READY:
		f.Hint = "run llmos drain " + node.Name + ", wait until llmos nodes shows that the drain is complete, and then stop the agent"
		err = fault.Of(f)
	case rejected:
		err = fault.Of(f)
	default:
		_, err = s.proposeCommand(ctx, remove)
	}
	if err != nil {
		return nil, err
	}
	s.log.Info("node removed", "node", node.Id, "name", node.Name, "user", callerUserID(ctx), "force", req.GetForce())
	return &pb.RemoveNodeResponse{LastCopies: last, RemovalLoss: removalLoss(ctx, state.NewContentIndex(st), node, nil)}, nil
}

// revocationCommands returns the commands that cut off a compromised node, even if the node's agent
// is connected. The commands revoke the agent's certificate and mark the node's tasks as lost. The
// caller must already be authorized to manage nodes.
func revocationCommands(ctx context.Context, st *state.State, node *pb.Node) []*pb.Command {
	const why = "the agent's certificate was revoked"
	cmds := accessChangeCommands(ctx, &pb.ChangeAccess{Change: &pb.ChangeAccess_ShutNode{ShutNode: node.Id}})
	if node.State == pb.NodeState_NODE_STATE_READY {
		cmds = append(cmds, &pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: node.Id, State: pb.NodeState_NODE_STATE_SILENT, Reason: why}}})
	}
	lost := &pb.LoseTasks{NodeId: node.Id, Reason: why}
	for t := range st.NodeTasks(node.Id) {
		if state.IsTaskLive(t.State) {
			lost.TaskIds = append(lost.TaskIds, t.Id)
		}
	}
	if len(lost.TaskIds) > 0 {
		cmds = append(cmds, &pb.Command{Op: &pb.Command_LoseTasks{LoseTasks: lost}})
	}
	return cmds
}
