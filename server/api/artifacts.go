package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/server/auth"
)

// ListArtifacts returns the artifacts that the caller may see, with all versions. It omits the internal
// artifacts unless the caller requests them.
func (s *clusterService) ListArtifacts(ctx context.Context, req *pb.ListArtifactsRequest) (*pb.ListArtifactsResponse, error) {
	st, err := s.readState(ctx, req.GetStale())
	if err != nil {
		return nil, err
	}
	resp := &pb.ListArtifactsResponse{Index: st.Index()}
	if req.GetName() != "" {
		a, err := s.findUsableArtifact(ctx, st, req.Name, req.AsQueue)
		if err != nil {
			return nil, err
		}
		return listVersions(st, withPurpose(st, a), req)
	}
	queue, err := auth.ResolveActingQueue(ctx, req.GetAsQueue(), access.ViewArtifacts)
	if err != nil {
		return nil, err
	}
	limit, err := pageSize(req.GetLimit())
	if err != nil {
		return nil, err
	}
	for a := range st.Artifacts() {
		if a.Name <= req.GetAfter() || !auth.IsArtifactListed(ctx, a, queue) {
			continue
		}
		a = withPurpose(st, a)
		if stored.IsInternal(a.Purpose.Kind) && (!req.GetInternal() || s.authorizeWrittenFiles(ctx, st, a.Name) != nil) {
			continue
		}
		if resp.More = len(resp.Artifacts) == limit; resp.More {
			break
		}
		view := newArtifactView(st, a)
		if req.GetReportUse() {
			view.VersionsInUse = versionsInUse(st, view.Versions)
		}
		resp.Artifacts = append(resp.Artifacts, view)
	}
	return resp, nil
}

// withPurpose returns a, or a copy with a purpose if the state version records none.
func withPurpose(st *state.State, a *pb.Artifact) *pb.Artifact {
	if a.Purpose == nil {
		a = state.CopyArtifact(a)
		a.Purpose = state.PurposeOf(st, a.Name)
	}
	return a
}

// wholeArrayID returns the ID of the array to whose whole output a change of v applies, or "". v may be nil.
func wholeArrayID(st *state.State, v *pb.ArtifactVersion) string {
	if !arrayoutput.HasSeveralParts(v) || !st.Supports(stateversion.ArrayRecords) {
		return ""
	}
	return arrayoutput.ID(v)
}

func versionsInUse(st *state.State, versions []*pb.ArtifactVersion) (numbers []uint64) {
	for _, v := range versions {
		if st.IsVersionInUse(v) || v.ArrayPart != nil && st.IsVersionOfUnfinishedJob(v) {
			numbers = append(numbers, v.Version)
		}
	}
	return numbers
}

// listVersions returns one page of an artifact's versions.
func listVersions(st *state.State, a *pb.Artifact, req *pb.ListArtifactsRequest) (*pb.ListArtifactsResponse, error) {
	limit, err := pageSize(req.VersionLimit)
	if err != nil {
		return nil, fault.From(err).At("version_limit", 0)
	}
	view := &pb.ArtifactView{Artifact: a}
	resp := &pb.ListArtifactsResponse{Index: st.Index(), Artifacts: []*pb.ArtifactView{view}, StateVersion: st.StateVersion()}
	isReady := func(id string) bool { return st.Node(id).GetState() == pb.NodeState_NODE_STATE_READY }
	for v := range st.ArtifactVersionsBefore(a.Name, req.BeforeVersion) {
		if len(view.Versions) == limit {
			resp.More = true
			break
		}
		view.Versions = append(view.Versions, v)
		if len(v.NodeIds) > 0 && !slices.ContainsFunc(v.NodeIds, isReady) {
			resp.UnreachableVersions = append(resp.UnreachableVersions, v.Version)
		}
	}
	if req.ReportUse {
		view.VersionsInUse = versionsInUse(st, view.Versions)
	}
	return resp, nil
}

func newArtifactView(st *state.State, a *pb.Artifact) *pb.ArtifactView {
	return &pb.ArtifactView{Artifact: a, Versions: slices.Collect(st.ArtifactVersionsBefore(a.Name, 0))}
}

// findUsableArtifact returns the named artifact, or an error if the caller may not use it.
func (s *clusterService) findUsableArtifact(ctx context.Context, st *state.State, name, asQueue string) (*pb.Artifact, error) {
	if err := checkFieldLength("artifact", name, maxNameLen); err != nil {
		return nil, err
	}
	a, err := auth.FindVisibleArtifact(ctx, st, name)
	if err != nil {
		return nil, err
	}
	queue, err := auth.ResolveActingQueue(ctx, asQueue, access.ViewJobs)
	if err != nil {
		return nil, err
	}
	if !state.CanUseArtifact(a, callerUserID(ctx), queue) {
		return nil, permissionDenied("artifact %s belongs to queue %s and is not shared with queue %s", a.Name, a.Queue, queue).
			Hint("select the artifact's queue with --as-queue, or ask %s to share the artifact", a.Owner)
	}
	return a, s.authorizeWrittenFiles(ctx, st, a.Name)
}

// ChangeArtifact moves tags, pins a version, or transfers an artifact to another queue.
func (s *clusterService) ChangeArtifact(ctx context.Context, req *pb.ChangeArtifactRequest) (*pb.ChangeArtifactResponse, error) {
	change := req.GetChange()
	if change == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request contains no changes").At("change", 0)
	}
	queue, err := auth.AuthorizeArtifactChange(ctx, s.b.LocalState(), change.GetArtifact(), change.AsQueue)
	if err == nil && change.Scope != nil {
		err = auth.AuthorizeArtifactScope(ctx, queue, change.Scope.Queue)
	}
	if err == nil {
		err = s.authorizeWrittenFiles(ctx, s.b.LocalState(), change.GetArtifact().GetName())
	}
	if err != nil {
		return nil, err
	}
	change.User, change.AsQueue = callerUserID(ctx), queue
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_ChangeArtifact{ChangeArtifact: change}})
	if err != nil {
		return nil, err
	}
	st := s.b.LocalState()
	array := wholeArrayID(st, st.ArtifactVersion(change.Artifact.Name, res.Version))
	return &pb.ChangeArtifactResponse{Index: res.Index, Version: res.Version, ArrayJobId: array}, nil
}

// RemoveArtifact removes one version of an artifact, the output of an array, or the whole artifact.
func (s *clusterService) RemoveArtifact(ctx context.Context, req *pb.RemoveArtifactRequest) (*pb.RemoveArtifactResponse, error) {
	queue, err := auth.AuthorizeArtifactChange(ctx, s.b.LocalState(), req.GetArtifact(), req.GetAsQueue())
	if err == nil {
		err = s.authorizeWrittenFiles(ctx, s.b.LocalState(), req.GetArtifact().GetName())
	}
	if err != nil {
		return nil, err
	}
	before := s.b.LocalState()
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_RemoveArtifact{RemoveArtifact: &pb.RemoveArtifact{
		Artifact: req.GetArtifact(), All: req.GetAll(), User: callerUserID(ctx), AsQueue: queue}}})
	if err != nil {
		return nil, err
	}
	resp := &pb.RemoveArtifactResponse{Index: res.Index, Version: res.Version}
	if v := before.ArtifactVersion(req.Artifact.Name, res.Version); arrayoutput.IsNamedBy(req.Artifact, v) {
		resp.ArrayJobId = wholeArrayID(before, v)
	}
	return resp, nil
}

// PreparePush picks the node to which the client should upload content. It prefers a node that
// already stores the content, if the caller may read that content. An incremental push then prefers
// a node with the artifact's newest version. Otherwise PreparePush uses rendezvous hashing, as replica
// placement does, among the nodes with enough free disk space.
func (s *clusterService) PreparePush(ctx context.Context, req *pb.PreparePushRequest) (*pb.PreparePushResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	known := st.Artifact(req.GetName())
	queue, err := auth.AuthorizeArtifactWrite(ctx, st, req.GetName(), req.GetAsQueue())
	if err == nil && known != nil {
		_, err = s.findUsableArtifact(ctx, st, known.Name, queue)
	}
	if err != nil {
		return nil, err
	}
	if req.SizeBytes < 0 || len(req.ManifestSha256) != sha256.Size {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid content size (%d bytes) or digest length (%d bytes)", req.SizeBytes, len(req.ManifestSha256))
	}
	for v := range readableVersionsWithContent(ctx, st, req.ManifestSha256) {
		for _, id := range v.NodeIds {
			if n := st.Node(id); n.GetState() == pb.NodeState_NODE_STATE_READY && !slices.Contains(req.AvoidNodeIds, id) {
				return &pb.PreparePushResponse{NodeId: id, NodeName: n.Name, Held: true}, nil
			}
		}
	}
	scope := auth.QueueForNewArtifact(req.GetQueue(), queue)
	if known != nil {
		scope = known.Queue
	}
	if !state.IsQueueWithin(queue, scope) {
		queue = scope // the data belongs to another queue than the one in which the caller acts
	}
	if n := s.nodeWithNewestVersion(st, known, queue, req); req.Incremental && n != nil {
		return &pb.PreparePushResponse{NodeId: n.Id, NodeName: n.Name}, nil
	}
	best, maxFreeBytes, rank := (*pb.Node)(nil), int64(0), uint64(0)
	limited := false // a node was skipped because of its queue limit
	for _, n := range uploadCandidates(st) {
		if !state.NodeAllowsQueue(n, queue) {
			limited = true
			continue
		}
		if sample := s.b.NodeSample(n.Id); sample.GetDiskFreeBytes() > 0 {
			if maxFreeBytes = max(maxFreeBytes, sample.DiskFreeBytes); sample.DiskFreeBytes < req.SizeBytes {
				continue
			}
		}
		r := rankUploadNode(req, n)
		if best == nil || r > rank {
			best, rank = n, r
		}
	}
	if best == nil && limited && maxFreeBytes == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "no node can store the data, because every available node is limited to other queues").
			Hint("select one of those queues with --queue, or add a node; to see the limits, run: llmos nodes")
	}
	if best == nil && maxFreeBytes == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "no node can store the data, because no node is ready and in service").
			Hint("check the nodes with llmos nodes; a cluster with node pools also needs one permanent node")
	}
	if best == nil {
		f := fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "no reachable node has %d bytes of free artifact storage", req.SizeBytes)
		return nil, f.Hint("the most free space on one node is %d bytes; check the nodes with llmos nodes, or free space with llmos data rm", maxFreeBytes)
	}
	return &pb.PreparePushResponse{NodeId: best.Id, NodeName: best.Name}, nil
}

// uploadCandidates returns the nodes in service. Without such a node, it returns the nodes that a pool
// has drained, because a pool keeps its last host for the data on that host.
func uploadCandidates(st *state.State) []*pb.Node {
	var inService, releasing []*pb.Node
	for n := range st.Nodes() {
		if state.IsNodeInService(n) {
			inService = append(inService, n)
		} else if n.State == pb.NodeState_NODE_STATE_READY && n.Drain.ForPool && n.Departure == nil {
			releasing = append(releasing, n)
		}
	}
	if len(inService) == 0 {
		return releasing
	}
	return inService
}

// nodeWithNewestVersion returns a node that stores the newest version of an artifact and can accept req's
// content for a queue, or nil. The artifact may be nil. The nodes are ranked as for new content, so a repeated
// import returns to the node that downloaded the files and not to one that copied them.
func (s *clusterService) nodeWithNewestVersion(st *state.State, a *pb.Artifact, queue string, req *pb.PreparePushRequest) (best *pb.Node) {
	for _, id := range st.ArtifactVersion(a.GetName(), a.GetNewest()).GetNodeIds() {
		n := st.Node(id)
		canAccept := state.IsNodeInService(n) && state.NodeAllowsQueue(n, queue) && s.hasDiskSpace(n, req.SizeBytes)
		if !canAccept || slices.Contains(req.AvoidNodeIds, id) {
			continue
		}
		if best == nil || rankUploadNode(req, n) > rankUploadNode(req, best) {
			best = n
		}
	}
	return best
}

// rankUploadNode returns the preference for a node as the receiver of req's content.
func rankUploadNode(req *pb.PreparePushRequest, n *pb.Node) uint64 {
	if slices.Contains(req.AvoidNodeIds, n.Id) {
		return 0
	}
	rank := state.RendezvousScore(req.ManifestSha256, n.Id) >> 1
	if n.Unreached == "" { // other nodes fetch from an outbound-only node through a server
		rank |= 1 << 63
	}
	return rank
}

// hasDiskSpace reports whether a node has the given free space, or has not reported its free space.
func (s *clusterService) hasDiskSpace(n *pb.Node, bytes int64) bool {
	free := s.b.NodeSample(n.Id).GetDiskFreeBytes()
	return free <= 0 || free >= bytes
}

// PublishArtifact creates an artifact version from content that is stored on a node. The size and
// file count come from that node's agent, not from the caller. The caller must have uploaded the
// content, or be allowed to read it.
func (s *clusterService) PublishArtifact(ctx context.Context, req *pb.PublishArtifactRequest) (*pb.PublishArtifactResponse, error) {
	queue, err := auth.AuthorizeArtifactWrite(ctx, s.b.LocalState(), req.GetName(), req.GetAsQueue())
	scope := auth.QueueForNewArtifact(req.GetQueue(), queue)
	if err == nil {
		err = auth.AuthorizeArtifactScope(ctx, queue, scope)
	}
	if err != nil {
		return nil, err
	}
	purpose, err := requestedPurpose(req)
	if err != nil {
		return nil, err
	}
	statContent := s.statUploadedContent
	if req.CheckpointJob != "" {
		statContent = s.statCheckpoint
	}
	node, stat, err := statContent(ctx, req, queue)
	if err != nil {
		return nil, err
	}
	before := s.b.LocalState()
	publish := &pb.PublishArtifact{
		NodeId: node.Id, Tag: req.Tag, User: callerUserID(ctx), AsQueue: queue, Queue: scope,
		Version: &pb.ArtifactVersion{Artifact: req.Name, ManifestSha256: req.ManifestSha256, ContentName: stat.Name, SizeBytes: stat.SizeBytes,
			Files: stat.Files, Source: req.Source, Copies: req.Copies, KeepMs: req.KeepMs}}
	publish.Limit = auth.FromContext(ctx).UserRecord().Limit()
	if before.Supports(stateversion.Purposes) {
		publish.Purpose = purpose
	}
	if before.Supports(stateversion.FilesSums) {
		publish.Version.FilesSha256 = stat.FilesSha256
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}})
	if err != nil {
		return nil, err
	}
	if req.KeepMs == 0 { // a snapshot is published again with every job
		digest, verifiedNode := req.ManifestSha256, node.Id
		if known := before.ArtifactVersion(req.Name, res.Version); known != nil && !bytes.Equal(known.ManifestSha256, digest) {
			digest, verifiedNode = known.ManifestSha256, "" // the upload differs in its times
		}
		s.verifyOtherCopies(ctx, before, req.Name, digest, verifiedNode)
	}
	return &pb.PublishArtifactResponse{Index: res.Index, Version: res.Version}, nil
}

// requestedPurpose returns the purpose of the artifact that req would create. It returns nil for a temporary version
// without a kind, whose purpose the state machine derives.
func requestedPurpose(req *pb.PublishArtifactRequest) (*pb.ArtifactPurpose, error) {
	kinds := []pb.ArtifactKind{stored.Data}
	if req.KeepMs > 0 {
		kinds = append(kinds, stored.Import, stored.Code, stored.TaskCode)
	}
	switch {
	case slices.Contains(kinds, req.Kind):
		return &pb.ArtifactPurpose{Kind: req.Kind}, nil
	case req.Kind != pb.ArtifactKind_ARTIFACT_KIND_UNSPECIFIED:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot publish a version of the kind %s", req.Kind).
			Hint("omit the kind; only a temporary version can be an import or code").At("kind", 0)
	case req.KeepMs > 0:
		return nil, nil
	}
	return &pb.ArtifactPurpose{Kind: stored.Data}, nil
}

// statUploadedContent describes the content that req names by its node and digest.
func (s *clusterService) statUploadedContent(ctx context.Context, req *pb.PublishArtifactRequest, _ string) (*pb.Node, *pb.ContentStat, error) {
	agent, node, err := s.agentClientByName(s.b.LocalState(), req.GetNodeId())
	if err != nil {
		return nil, nil, err
	}
	stat, err := statPublishableContent(ctx, s.b.LocalState(), agent, node, req.ManifestSha256)
	if err == nil {
		err = verifyImportSource(ctx, agent, req)
	}
	return node, stat, err
}

// agentClientByName looks up a node by ID or name and returns a client for the node's agent.
func (s *clusterService) agentClientByName(st *state.State, nodeID string) (pb.AgentServiceClient, *pb.Node, error) {
	node, err := findNode(st, nodeID)
	if err != nil {
		return nil, nil, err
	}
	agent, err := s.agentClient(node)
	return agent, node, err
}
