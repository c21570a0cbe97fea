package api

import (
	"cmp"
	"context"
	"slices"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobspec"
	"llmos/server/schedulerinput"
)

const (
	maxProbedNodes        = 7               // size of the sample that InspectWorkdir asks
	directoryProbeTimeout = 3 * time.Second // a node's network file system can hang
	maxProbePathBytes     = 4096
)

// InspectWorkdir reports whether the nodes that could run a job share a directory with the caller,
// and which platform most of those nodes have.
func (s *clusterService) InspectWorkdir(ctx context.Context, req *pb.InspectWorkdirRequest) (*pb.InspectWorkdirResponse, error) {
	queue := cmp.Or(auth.QueueOrOnlyQueue(ctx, req.GetQueue()), state.DefaultQueue)
	if _, err := auth.ResolveActingQueue(ctx, queue, access.SubmitJobs); err != nil {
		return nil, err
	}
	if err := cmp.Or(checkFieldLength("probe.path", req.GetProbe().GetPath(), maxProbePathBytes), jobspec.ValidateWhere(req.GetWhere())); err != nil {
		return nil, err
	}
	isUnsuitable := func(n *pb.Node) bool {
		return n.TaskPlatform == "" || n.State != pb.NodeState_NODE_STATE_READY || req.GetGpus() && len(n.Devices) == 0 || !state.NodeAllowsQueue(n, queue)
	}
	st := s.b.LocalState()
	nodes := slices.DeleteFunc(schedulerinput.MatchingNodes(st, req.GetWhere()), isUnsuitable)
	resp := &pb.InspectWorkdirResponse{Platform: schedulerinput.MostCommonPlatform(slices.Values(nodes)), Caller: callerUserID(ctx)}
	if planned := slices.DeleteFunc(schedulerinput.MatchingPoolNodes(st, req.GetWhere()), isUnsuitable); len(nodes) == 0 && len(planned) > 0 {
		// A host that does not exist yet cannot be probed, and uploaded code works on every host.
		resp.Platform, resp.Sharing = schedulerinput.MostCommonPlatform(slices.Values(planned)), pb.DirectorySharing_DIRECTORY_SHARING_NOT_SHARED
		return resp, nil
	}
	if req.GetProbe() != nil {
		resp.Sharing = s.probeDirectory(ctx, nodes, req.Probe)
	}
	return resp, nil
}

// probeDirectory asks a sample of the nodes for a directory, and returns the majority's answer. A
// majority is used so that neither one broken mount nor the caller's own host decides the result.
func (s *clusterService) probeDirectory(ctx context.Context, nodes []*pb.Node, probe *pb.DirectoryProbe) pb.DirectorySharing {
	ctx, cancel := context.WithTimeout(ctx, directoryProbeTimeout)
	defer cancel()
	size := min(len(nodes), maxProbedNodes)
	answers := make(chan pb.DirectorySharing, size)
	for i := range size {
		go func() {
			var resp *pb.ProbeDirectoryResponse
			if agent, err := s.agentClient(nodes[i*len(nodes)/size]); err == nil {
				resp, _ = agent.ProbeDirectory(ctx, probe) // a node that fails has no vote
			}
			answers <- resp.GetSharing()
		}()
	}
	const shared, notShared = pb.DirectorySharing_DIRECTORY_SHARING_SHARED, pb.DirectorySharing_DIRECTORY_SHARING_NOT_SHARED
	votes := map[pb.DirectorySharing]int{}
	for n := 0; n < size && 2*max(votes[shared], votes[notShared]) <= size; n++ {
		votes[<-answers]++
	}
	switch {
	case votes[shared] > votes[notShared]:
		return shared
	case votes[notShared] > 0:
		return notShared
	}
	return pb.DirectorySharing_DIRECTORY_SHARING_UNSPECIFIED
}
