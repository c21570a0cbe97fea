package api

import (
	"context"
	"math"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/auth"
	"llmos/server/securitycheck"
)

const maxPageSize = 1000 // entries

// ListNodes returns the registered nodes, or only the named node, with resource accounts.
func (s *clusterService) ListNodes(ctx context.Context, req *pb.ListNodesRequest) (*pb.ListNodesResponse, error) {
	st, err := s.readState(ctx, req.GetStale())
	if err != nil {
		return nil, err
	}
	resp := &pb.ListNodesResponse{Index: st.Index(), MultiUser: securitycheck.IsMultiUser(st)}
	content := state.NewContentIndex(st)
	if name := req.GetNode(); name != "" {
		n, err := findNode(st, name)
		if err != nil {
			return nil, err
		}
		v := s.buildNodeView(ctx, content, n, req.GetDetail())
		v.Events = st.NodeEvents(n.Id)
		v.RemovalLoss = removalLoss(ctx, content, n, s.b.Servers())
		resp.Nodes = append(resp.Nodes, v)
		return resp, nil
	}
	limit, err := pageSize(req.GetLimit())
	if err != nil {
		return nil, err
	}
	servers := sync.OnceValue(s.b.Servers)
	nodes := st.Nodes()
	if filter := req.GetSlurm(); filter != nil {
		resp.PartitionLabels = s.partitionLabels.get(st)
		nodes = slices.Values(filterNodes(st, filter, resp.PartitionLabels))
	}
	for n := range nodes {
		if n.Id <= req.GetAfter() {
			continue
		}
		if resp.More = len(resp.Nodes) == limit; resp.More {
			break
		}
		v := s.buildNodeView(ctx, content, n, req.GetDetail())
		if n.Drain != nil {
			v.RemovalLoss = removalLoss(ctx, content, n, servers())
		}
		resp.Nodes = append(resp.Nodes, v)
	}
	return resp, nil
}

// pageSize returns the maximum number of entries in a page. A limit of 0 means no maximum.
func pageSize(limit int32) (int, error) {
	if limit < 0 {
		return 0, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid limit %d: must not be negative", limit).Hint("omit the limit to list all entries").At("limit", 0)
	} else if limit == 0 {
		return math.MaxInt, nil
	}
	return min(int(limit), maxPageSize), nil
}

// buildNodeView returns a node with its resource account and task count. With detail set, the view
// also has the allocations and the latest sample.
func (s *clusterService) buildNodeView(ctx context.Context, content *state.ContentIndex, n *pb.Node, detail bool) *pb.NodeView {
	st := content.State()
	v := &pb.NodeView{Node: redactTaskIDs(ctx, n), Account: st.Account(n.Id), SandboxProblem: securitycheck.SandboxProblem(n)}
	for t := range st.NodeTasks(n.Id) {
		v.Tasks++
		if a := st.Allocation(t.Id); a != nil && detail {
			v.Allocations = append(v.Allocations, auth.RedactAllocation(ctx, st, a))
		}
	}
	if n.Drain != nil {
		v.ToCopy = redactContentNames(ctx, content.ContentToCopy(n.Id))
	}
	if e := st.Enrollment(n.Id); e.GetPresets() != nil {
		v.JoinTokenId, v.Ephemeral = e.TokenId, e.Presets.Ephemeral
	}
	if e := st.NodeExpiry(n); e != nil {
		v.RemoveAfterMs, v.KeptReason = e.AfterMS, keptReason(ctx, e)
	}
	if detail {
		v.Sample = s.b.NodeSample(n.Id)
	} else if paths := s.b.NodeSample(n.Id).GetBlockedPaths(); len(paths) > 0 {
		v.Sample = &pb.NodeSample{BlockedPaths: paths}
	}
	return v
}

// keptReason explains what prevents the automatic removal of an ephemeral node, or returns "".
func keptReason(ctx context.Context, e *state.NodeExpiry) string {
	switch {
	case e.LastCopies != nil:
		return "no ready node has a copy of " + humanize.Content(redactContentNames(ctx, e.LastCopies))
	case e.LiveTask != nil:
		return "the node has tasks that are not yet marked as lost"
	case e.AfterMS == 0:
		return "the setting scheduler.ephemeral_retention is off"
	}
	return ""
}

// RemoveServer permanently removes a server from the cluster.
func (s *clusterService) RemoveServer(ctx context.Context, req *pb.RemoveServerRequest) (*pb.RemoveServerResponse, error) {
	return s.b.RemoveServer(ctx, req)
}

// GetStatus returns the backend's cluster status plus the counts from the state.
func (s *clusterService) GetStatus(ctx context.Context, req *pb.GetStatusRequest) (*pb.ClusterStatus, error) {
	st, err := s.readState(ctx, req.GetLocal())
	if err != nil {
		return nil, err
	}
	status := s.b.ClusterStatus(ctx, req.GetLocal())
	fillStatusCounts(st, status)
	if !req.GetLocal() { // members and clients poll the local status, which must stay cheap
		status.SandboxProblems, status.MultiUser = securitycheck.CountSandboxProblems(st), securitycheck.IsMultiUser(st)
		status.Pools = s.poolViews(ctx, st)
		status.Content = s.b.ContentHealth()
		status.Hooks = st.HookStatus()
		status.NodesUnfit, status.UnfitNodes = summarizeUnfitNodes(st)
		for _, set := range []*pb.ContentSummary{status.Content.Lost, status.Content.Unavailable, status.Content.UnderReplicated} {
			redactContentNames(ctx, set)
		}
	}
	if !auth.FromContext(ctx).IsAllowed(access.Administer, access.RootQueue, "") {
		for _, server := range status.Servers {
			server.Security = nil
		}
	}
	if req.GetEvents() {
		status.Events = auth.FilterVisibleEvents(ctx, st.ClusterEvents())
	}
	return status, nil
}

// redactTaskIDs returns a node without the IDs of its ended and orphaned tasks, unless the caller may manage nodes.
// The IDs contain job names, which can belong to any team.
func redactTaskIDs(ctx context.Context, n *pb.Node) *pb.Node {
	ids := len(n.MergedTasks) + len(n.Strays) + len(n.LocalData.GetUnstoredTaskIds()) + len(n.LocalData.GetDeletedFiles())
	if ids == 0 || auth.FromContext(ctx).IsAllowed(access.ManageNodes, access.RootQueue, "") {
		return n
	}
	n = proto.CloneOf(n)
	n.MergedTasks = nil
	n.Strays = nil
	if n.LocalData != nil {
		n.LocalData.UnstoredTaskIds = nil
		n.LocalData.DeletedFiles = nil
	}
	return n
}

// redactContentNames removes the names from a summary, which may be nil, unless the caller may
// manage nodes. The names can belong to any team.
func redactContentNames(ctx context.Context, s *pb.ContentSummary) *pb.ContentSummary {
	if s != nil && !auth.FromContext(ctx).IsAllowed(access.ManageNodes, access.RootQueue, "") {
		s.Names = nil
	}
	return s
}

// fillStatusCounts sets the node, device and job counts in status.
func fillStatusCounts(st *state.State, status *pb.ClusterStatus) {
	for n := range st.Nodes() {
		status.NodesTotal++
		if n.State == pb.NodeState_NODE_STATE_READY {
			status.NodesReady++
		}
	}
	for a := range st.Accounts() {
		for _, d := range a.Devices {
			status.DevicesTotal++
			if a.Available && d.Available && d.ShareAllocated == 0 {
				status.DevicesFree++
			}
		}
	}
	for _, n := range st.QueueCounts() {
		status.JobsPending += n.Pending
		status.JobsRunning += n.Running + n.Parents
	}
}
