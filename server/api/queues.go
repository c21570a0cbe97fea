package api

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobspec"
)

const (
	dayMS           = 24 * 60 * 60 * 1000
	maxUsageRecords = 100_000  // per response
	maxUsageBytes   = 15 << 20 // per response; leaves space for framing in a gRPC message
)

// ListQueues returns the queue tree with each queue's status. A stale read has only the queue
// records and job counts, because only the leader computes shares.
func (s *clusterService) ListQueues(ctx context.Context, req *pb.ListQueuesRequest) (*pb.ListQueuesResponse, error) {
	if req.GetStale() {
		st := s.b.LocalState()
		return &pb.ListQueuesResponse{Queues: withEffectiveRules(st, queueViewsFromState(st))}, nil
	}
	// Run the read barrier first, so that the controller's answer is at least as recent.
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	views, err := s.b.QueueViews(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.ListQueuesResponse{Queues: withEffectiveRules(st, views)}, nil
}

// withEffectiveRules adds the restrictions in effect to each view, and returns views.
func withEffectiveRules(st *state.State, views []*pb.QueueView) []*pb.QueueView {
	for _, v := range views {
		rules := state.RulesForQueue(st, v.GetQueue().GetName())
		v.Effective = &pb.EffectiveQueueRules{PriorityMax: rules.PriorityMax, Isolated: rules.Isolated != "", Network: rules.Network}
		if !rules.PriorityMaxByDefault {
			v.Effective.PriorityMaxFrom = rules.PriorityMaxFrom
		}
		if !rules.IsolatedByDefault {
			v.Effective.IsolatedFrom = rules.Isolated
		}
	}
	return views
}

// queueViewsFromState returns the queues, parents first. Job counts include descendant queues.
func queueViewsFromState(st *state.State) []*pb.QueueView {
	byName := map[string]*pb.QueueView{}
	var out []*pb.QueueView
	for q := range st.Queues() {
		v := &pb.QueueView{Queue: q}
		byName[q.Name] = v
		out = append(out, v)
	}
	slices.SortStableFunc(out, func(a, b *pb.QueueView) int { return compareQueuePaths(a.Queue.Name, b.Queue.Name) })
	for name, jobs := range st.QueueCounts() {
		for v := byName[name]; v != nil; v = byName[v.Queue.Parent] {
			v.Pending, v.Running = v.Pending+jobs.Pending, v.Running+jobs.Running
		}
	}
	return out
}

// compareQueuePaths compares queue names one path element at a time, so that children sort directly
// after their parent.
func compareQueuePaths(a, b string) int {
	return slices.Compare(strings.Split(a, "/"), strings.Split(b, "/"))
}

// SetQueues changes the queue tree atomically. The state machine validates the resulting tree,
// because only the state machine sees all queues at once.
func (s *clusterService) SetQueues(ctx context.Context, req *pb.SetQueuesRequest) (*pb.SetQueuesResponse, error) {
	if len(req.GetQueues())+len(req.GetRemove()) == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request contains no queue changes").At("queues", 0)
	}
	if err := jobspec.ValidateQueues(req.GetQueues()); err != nil {
		return nil, err
	}
	if n := len(req.GetRemove()); n > limits.Queues {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "cannot remove %d queues in one request; the limit is %d", n, limits.Queues).At("remove", 0)
	}
	for _, name := range req.GetRemove() {
		if err := checkFieldLength("remove", name, maxNameLen); err != nil {
			return nil, err
		}
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	warnings, err := auth.AuthorizeQueueChanges(ctx, st, req)
	if err != nil {
		return nil, err
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{
		Queues: req.GetQueues(), Remove: req.GetRemove(), User: callerUserID(ctx),
	}}})
	if err != nil {
		return nil, err
	}
	s.log.Info("queues changed", "set", len(req.GetQueues()), "removed", len(req.GetRemove()), "user", callerUserID(ctx))
	warnings = append(warnings, localQuotaWarnings(st, req)...)
	return &pb.SetQueuesResponse{Index: res.Index, Warnings: warnings}, nil
}

// ListUsage returns resource usage by queue, user and day, oldest first. The usage of running
// jobs is included up to the current time.
func (s *clusterService) ListUsage(ctx context.Context, req *pb.ListUsageRequest) (*pb.ListUsageResponse, error) {
	if req.GetFromDay() < 0 || req.GetToDay() < 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the date range must not include days before 1970").At("from_day", 0)
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	to := req.GetToDay()
	if to == 0 {
		to = s.nowMS(st) / dayMS
	}
	if req.GetFromDay() > to {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the start date is after the end date").At("from_day", 0)
	}
	resp, size := &pb.ListUsageResponse{}, 0
	for _, day := range usageDays(st, req.GetFromDay(), to, s.nowMS(st)) {
		if !auth.FromContext(ctx).IsAllowed(access.ViewJobs, day.Queue, day.User) {
			continue
		}
		if len(resp.Days) == maxUsageRecords {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the usage report would have more than %d rows", maxUsageRecords).
				Hint("request a shorter date range").At("from_day", 0)
		}
		if size += proto.Size(day); size > maxUsageBytes {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the usage report would be larger than %d MiB", maxUsageBytes>>20).
				Hint("request a shorter date range").At("from_day", 0)
		}
		resp.Days = append(resp.Days, day)
	}
	return resp, nil
}
