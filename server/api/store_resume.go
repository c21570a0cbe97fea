package api

import (
	"context"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

const (
	maxStoreLookupNodes = 3 // nodes that are asked in turn
	storeLookupTimeout  = 8 * time.Second
)

// resolveStoreResume looks up the checkpoint from which a submitted job starts, if the checkpoint is in a
// store. The servers may lack the store's credentials or mount, so a node does the lookup.
func (s *clusterService) resolveStoreResume(ctx context.Context, st *state.State, submit *pb.SubmitJob) error {
	if submit.Spec.StoreResume == nil {
		return nil
	}
	req := &pb.FindStoredRequest{Location: state.JobStore(st, submit.Spec), Queue: state.JobQueue(submit.Spec), Checkpoint: submit.Spec.StoreResume}
	if err := auth.FromContext(ctx).RequirePermission(access.UseData, req.Queue, ""); err != nil {
		return err
	}
	if req.Location == "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the job resumes from a store, but neither the job nor queue %s has a store", req.Queue).Hint("set store in the job file or in the queue file").At("resume", 0)
	}
	last := fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no node is ready to read the store %s", req.Location).Hint("add a node, and submit the job again")
	asked := 0
	for node := range st.Nodes() {
		if node.State != pb.NodeState_NODE_STATE_READY || !state.NodeAllowsQueue(node, req.Queue) {
			continue
		}
		agent, err := s.agentClient(node)
		if err == nil {
			callCtx, cancel := context.WithTimeout(ctx, storeLookupTimeout)
			submit.Stored, err = agent.FindStored(callCtx, req)
			cancel()
		}
		if err == nil {
			return nil
		}
		if err = fault.Crossed(err, false); fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			return fault.From(err).At("resume", 0)
		}
		last = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s cannot read the store %s: %v", node.Name, req.Location, err).Hint("check the location, and the credentials or the mount on the nodes")
		if asked++; asked == maxStoreLookupNodes {
			break
		}
	}
	return last.At("resume", 0)
}
