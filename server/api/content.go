package api

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/server/auth"
	"llmos/server/dirformat"
)

// SendContent relays a client's upload to a node. The call is not forwarded to the leader, because
// nothing is replicated until PublishArtifact.
func (s *clusterService) SendContent(caller grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput]) error {
	first, err := caller.Recv()
	if err != nil {
		return err
	}
	if first.GetStart() == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the first message of the stream must specify a node and the content")
	}
	ctx, cancel := s.cancelOnShutdown(caller.Context())
	defer cancel()
	st, start := s.b.LocalState(), first.GetStart()
	agent, node, err := s.agentClientByName(st, start.NodeId)
	if err != nil {
		return err
	}
	start.Uploader = describeUploader(ctx, st, node.Id, start.ManifestSha256)
	start.Direct = start.Direct && node.Unreached == ""
	stream, err := agent.SendContent(ctx)
	if err != nil {
		return fault.Crossed(err, false)
	}
	return relayBidiStream(uploadRelay{caller, node}, stream, first)
}

// uploadRelay is the stream to a client that uploads content to node.
type uploadRelay struct {
	grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput]
	node *pb.Node
}

// Send forwards a message of the node to the client.
func (r uploadRelay) Send(out *pb.SendContentOutput) error {
	addressOffer(out.GetOffer(), r.node)
	return r.BidiStreamingServer.Send(out)
}

// addressOffer adds the identity and the address of node to the node's offer, which may be nil.
func addressOffer(offer *pb.DirectOffer, node *pb.Node) {
	if offer != nil {
		offer.NodeId = node.Id
		offer.Addr = node.Addr
	}
}

// FetchContent makes a node download content from a URL, and relays the progress reports.
func (s *clusterService) FetchContent(req *pb.FetchContentRequest, caller grpc.ServerStreamingServer[pb.FetchProgress]) error {
	ctx, cancel := s.cancelOnShutdown(caller.Context())
	defer cancel()
	st := s.b.LocalState()
	agent, node, err := s.agentClientByName(st, req.GetNodeId())
	if err != nil {
		return err
	}
	if err := s.authorizeImport(ctx, req, node); err != nil {
		return err
	}
	req.Outside = !isClusterOperator(ctx)
	req = proto.CloneOf(req) // the audit log records the caller's request without the following lists
	req.ClusterHosts = nil
	if req.Outside {
		req.ClusterHosts = listClusterHosts(st, s.b.ServerHosts(ctx))
	}
	req.Uploader = describeUploader(ctx, st, node.Id, nil)
	req.UploaderId = req.Uploader.Id
	stream, err := agent.FetchContent(ctx, req)
	if err != nil {
		return fault.Crossed(err, false)
	}
	return copyServerStream(stream, caller.Send)
}

// ReadContent streams an artifact version from a node that stores it. If a node is unreachable or
// has no intact replica, ReadContent requests the remaining chunks from the next node.
func (s *clusterService) ReadContent(req *pb.ReadContentRequest, caller grpc.ServerStreamingServer[pb.ContentPart]) error {
	ctx, cancel := s.cancelOnShutdown(caller.Context())
	defer cancel()
	st, err := s.waitForStateIndex(ctx, req.GetIndex())
	if err != nil {
		return err
	}
	if len(req.GetBatch()) > 0 {
		return s.relayBatch(ctx, st, req, caller.Send)
	}
	content, err := s.findReadableContent(ctx, st, req)
	if err != nil {
		return err
	}
	if req.Manifest { // every read starts with the manifest
		if err := dirformat.CheckClient(ctx, content.digest, s.contentReader(st, content)); err != nil {
			return err
		}
	}
	return s.relayContent(ctx, st, content, req, caller.Send)
}

// relayBatch serves ReadContentRequest.batch. It sends nothing unless the caller may read every version.
func (s *clusterService) relayBatch(ctx context.Context, st *state.State, req *pb.ReadContentRequest, send sendPartFunc) error {
	batch := &readableContent{}
	for i, read := range req.Batch {
		content, err := s.findReadableContent(ctx, st, &pb.ReadContentRequest{Artifact: read.Artifact, AsQueue: req.AsQueue})
		if err != nil {
			return err
		}
		if i == 0 {
			batch = content
		}
		batch.reads = append(batch.reads, &pb.BatchedRead{Artifact: &pb.ArtifactRef{ManifestSha256: content.digest}, Chunks: read.Chunks})
	}
	return s.relayContent(ctx, st, batch, req, send)
}

// findReadableContent returns the content that req names, if the caller may read the content.
func (s *clusterService) findReadableContent(ctx context.Context, st *state.State, req *pb.ReadContentRequest) (*readableContent, error) {
	switch {
	case req.GetCheckpointJob() != "":
		return findReadableCheckpoint(ctx, st, req)
	case state.PurposeOf(st, req.GetArtifact().GetName()).Kind == stored.Volume:
		return findReadableVolumeVersion(ctx, st, req)
	}
	return s.findReadableVersion(ctx, st, req)
}

// relayContent sends what req asks for from the nodes that store the content.
func (s *clusterService) relayContent(
	ctx context.Context, st *state.State, content *readableContent, req *pb.ReadContentRequest, send sendPartFunc,
) error {
	requested := &pb.ReadContentRequest{ManifestSha256: content.digest, Manifest: req.Manifest, Chunks: req.Chunks, Files: req.Files, Direct: req.Direct}
	requested.Batch = content.reads
	last := content.unreachable
	for _, id := range content.nodeIDs {
		node := st.Node(id)
		if node.GetState() != pb.NodeState_NODE_STATE_READY {
			continue
		}
		if req.Direct && node.Unreached != "" { // an outbound-only node makes no offer
			last = nil
			continue
		}
		relay := &contentRelay{send: send, node: node}
		last = s.streamContentFromNode(ctx, node, requested, relay.forward)
		if last == nil || ctx.Err() != nil {
			return last
		}
		if requested = relay.remainingRequest(requested); requested == nil {
			return last
		}
	}
	return last
}

type sendPartFunc = func(*pb.ContentPart) error

// readableContent is content that the caller may read.
type readableContent struct {
	digest      []byte
	nodeIDs     []string
	unreachable error // the result if none of the nodes is ready

	reads []*pb.BatchedRead // of a batch that starts with this content
}

func (s *clusterService) findReadableVersion(ctx context.Context, st *state.State, req *pb.ReadContentRequest) (*readableContent, error) {
	artifact, err := s.findUsableArtifact(ctx, st, req.GetArtifact().GetName(), req.GetAsQueue())
	if err == nil {
		err = auth.AuthorizeArtifactRead(ctx, artifact)
	}
	if err != nil {
		return nil, err
	}
	v := st.FindArtifactVersion(req.Artifact)
	if v == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "artifact %s has no such version", req.Artifact.Name).
			Hint("to list the versions, run: llmos data ls %s", req.Artifact.Name)
	}
	return &readableContent{digest: v.ManifestSha256, nodeIDs: v.NodeIds, unreachable: fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no reachable node stores version %d of artifact %s", v.Version, v.Artifact).
		Hint("wait for a node that stores this version to come back online, or push the same files again")}, nil
}

func (s *clusterService) streamContentFromNode(ctx context.Context, node *pb.Node, req *pb.ReadContentRequest, send sendPartFunc) error {
	agent, _, err := s.agentClientByName(s.b.LocalState(), node.Id)
	if err != nil {
		return err
	}
	stream, err := agent.ReadContent(ctx, req)
	if err != nil {
		return fault.Crossed(err, false)
	}
	return copyServerStream(stream, send)
}

// copyServerStream relays an agent's stream to the client until the stream ends.
func copyServerStream[Out any](from grpc.ServerStreamingClient[Out], send func(*Out) error) error {
	for {
		m, err := from.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fault.Crossed(err, false)
		}
		if err := send(m); err != nil {
			return err
		}
	}
}

// waitForStateIndex waits up to taskWaitTimeout for the local state to reach index, and returns
// that state.
func (s *clusterService) waitForStateIndex(ctx context.Context, index uint64) (*state.State, error) {
	ctx, cancel := context.WithTimeout(ctx, taskWaitTimeout)
	defer cancel()
	st, ok := WaitForState(ctx, s.b, func(st *state.State) bool { return st.Index() >= index })
	if !ok {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s has not caught up with the latest cluster state", s.b.ServerID()).Hint("run the command again to try another server")
	}
	return st, nil
}
