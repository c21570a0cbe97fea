package api

import (
	"context"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

const (
	maxStoreLookupNodes = 3 // nodes that are asked in turn
	storeLookupTimeout  = 8 * time.Second
)

// resolveStoreResume looks up the checkpoint from which a submitted job starts, if the checkpoint is in a
// store. A job name prefers the caller's own job.
func (s *clusterService) resolveStoreResume(ctx context.Context, st *state.State, submit *pb.SubmitJob) error {
	want := submit.Spec.StoreResume
	if want == nil {
		return nil
	}
	if err := s.lookUpStored(ctx, st, submit, want); err != nil {
		return err
	}
	own, err := auth.OwnStoredJobID(ctx, st, want.Job, submit.Stored)
	if err != nil || own == "" {
		return err
	}
	return s.lookUpStored(ctx, st, submit, &pb.StoreResumeSpec{Job: own, Step: want.Step})
}

// lookUpStored sets submit.Stored to the checkpoint that want selects. The servers may lack the
// store's credentials or mount, so a node does the lookup.
func (s *clusterService) lookUpStored(ctx context.Context, st *state.State, submit *pb.SubmitJob, want *pb.StoreResumeSpec) error {
	req := &pb.FindStoredRequest{Location: state.JobStore(st, submit.Spec), Queue: state.JobQueue(submit.Spec), Checkpoint: want}
	if err := auth.FromContext(ctx).RequirePermission(access.UseData, req.Queue, ""); err != nil {
		return err
	}
	if req.Location == "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the job resumes from a store, but neither the job nor queue %s has a store", req.Queue).Hint("set store in the job file or in the queue file").At("resume", 0)
	}
	err := s.readStore(st, req.Location, req.Queue, func(agent pb.AgentServiceClient) (err error) {
		submit.Stored, err = findStored(ctx, agent, req, st.StateVersion())
		return err
	})
	if err != nil {
		return fault.From(err).At("resume", 0)
	}
	return nil
}

// readStore calls read with the nodes of a queue in turn, until one of them can read the store at location.
func (s *clusterService) readStore(st *state.State, location, queue string, read func(pb.AgentServiceClient) error) error {
	last := fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no node is ready to read the store %s", location).Hint("add a node, and try again")
	asked := 0
	for node := range st.Nodes() {
		if node.State != pb.NodeState_NODE_STATE_READY || !state.NodeAllowsQueue(node, queue) {
			continue
		}
		agent, err := s.agentClient(node)
		if err == nil {
			err = read(agent)
		}
		if err == nil {
			return nil
		}
		if err = fault.Crossed(err, false); fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			return err
		}
		last = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s cannot read the store %s: %v", node.Name, location, err).
			Hint("check the location, and the credentials or the mount on the nodes")
		if asked++; asked == maxStoreLookupNodes {
			break
		}
	}
	return last
}

// findStored asks an agent for a stored checkpoint. A newer cluster may have written the checkpoint,
// so findStored clears the fields that the Raft log does not accept at stateVersion.
func findStored(ctx context.Context, agent pb.AgentServiceClient, req *pb.FindStoredRequest, stateVersion uint32) (*pb.StoredVersion, error) {
	ctx, cancel := context.WithTimeout(ctx, storeLookupTimeout)
	defer cancel()
	stored, err := agent.FindStored(ctx, req)
	if err != nil {
		return nil, err
	}
	compat.ClearNewerFields(stored, stateVersion)
	return stored, nil
}
