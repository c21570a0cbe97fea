package api

import (
	"context"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobspec"
	"llmos/server/pools"
	"llmos/server/schedulerinput"
)

// SetPool creates or replaces a node pool.
func (s *clusterService) SetPool(ctx context.Context, req *pb.SetPoolRequest) (*pb.SetPoolResponse, error) {
	spec := req.GetPool()
	if err := jobspec.ValidatePool(spec); err != nil {
		return nil, err
	}
	if err := s.b.CheckPoolCommand(spec.CreateCommand[0]); err != nil {
		return nil, fault.From(err).At("create_command", 0)
	}
	if err := s.b.CheckPoolCommand(spec.DeleteCommand[0]); err != nil {
		return nil, fault.From(err).At("delete_command", 0)
	}
	if replace := req.ReplaceDelete; replace != nil {
		if err := jobspec.ValidateDeleteCommand(replace.NewCommand); err != nil {
			return nil, err
		}
		if err := s.b.CheckPoolCommand(replace.NewCommand[0]); err != nil {
			return nil, fault.From(err).At("delete_command", 0)
		}
	}
	commands := []*pb.Command{changePoolCommand(&pb.ChangePool{Change: &pb.ChangePool_Set{Set: spec}, ReplaceDelete: req.ReplaceDelete})}
	if req.Removing {
		commands = append(commands, changePoolCommand(&pb.ChangePool{Name: spec.Name, Change: &pb.ChangePool_Remove{Remove: true}}))
	}
	results, err := proposeCommands(ctx, s.b, commands)
	if err != nil {
		return nil, err
	}
	for _, r := range results {
		if err := fault.Of(r.GetFault()); err != nil {
			return nil, err
		}
	}
	s.log.Info("pool set", "name", spec.Name, "user", callerUserID(ctx))
	return &pb.SetPoolResponse{Index: results[0].Index}, nil
}

func changePoolCommand(c *pb.ChangePool) *pb.Command {
	return &pb.Command{Op: &pb.Command_ChangePool{ChangePool: c}}
}

// RemovePool starts the removal of a node pool.
func (s *clusterService) RemovePool(ctx context.Context, req *pb.RemovePoolRequest) (*pb.RemovePoolResponse, error) {
	if err := checkFieldLength("name", req.GetName(), maxNameLen); err != nil {
		return nil, err
	}
	change := &pb.ChangePool{Name: req.GetName(), Change: &pb.ChangePool_Remove{Remove: true}}
	if _, err := s.proposeCommand(ctx, changePoolCommand(change)); err != nil {
		return nil, err
	}
	s.log.Info("pool removed", "name", req.GetName(), "user", callerUserID(ctx))
	return &pb.RemovePoolResponse{Hosts: int32(len(slices.Collect(s.b.LocalState().PoolHosts(req.GetName()))))}, nil
}

// ListPools returns the node pools by name.
func (s *clusterService) ListPools(ctx context.Context, _ *pb.ListPoolsRequest) (*pb.ListPoolsResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	views := s.poolViews(ctx, st)
	for _, v := range views {
		if !v.Removing {
			v.NextNode = schedulerinput.PoolNode(st, st.Pool(v.Spec.Name))
		}
	}
	return &pb.ListPoolsResponse{Pools: views}, nil
}

// poolViews returns the pools. Only an administrator sees the arguments of the commands.
func (s *clusterService) poolViews(ctx context.Context, st *state.State) (views []*pb.PoolView) {
	for p := range st.Pools() {
		v := pools.View(st, p, s.b.Servers(), s.nowMS(st))
		if !auth.FromContext(ctx).IsAllowed(access.Administer, access.RootQueue, "") {
			v.Spec.CreateCommand, v.Spec.DeleteCommand = nil, nil
			for _, h := range v.Hosts {
				h.DeleteCommand = nil
			}
		}
		views = append(views, v)
	}
	return views
}
