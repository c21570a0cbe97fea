package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/server/auth"
)

// This file decides who may publish content. A digest is not a secret, so a caller must either be
// allowed to read the content already, or prove to a node that they have all of its bytes.

const (
	// statTimeout is the timeout for checking whether a node stores some content.
	statTimeout = 10 * time.Second
	// maxReadableDigests limits the list of readable content in one upload to about 600 KB.
	maxReadableDigests = 16384
)

// isClusterOperator reports whether the caller operates the nodes, and so may read all content.
func isClusterOperator(ctx context.Context) bool {
	return auth.FromContext(ctx).IsAllowed(access.ManageNodes, access.RootQueue, "")
}

// uploaderID returns the ID under which nodes record the caller's uploads. The ID includes the limit
// on the caller's rights, because somebody other than the user may control a limited credential.
func uploaderID(ctx context.Context) string {
	p := auth.FromContext(ctx)
	if limit := p.UserRecord().Limit(); limit != nil {
		return fmt.Sprintf("%q %q %q %t", p.UserID(), limit.Queues, limit.Account, limit.OtherAuthor)
	}
	return fmt.Sprintf("%q", p.UserID())
}

// canReuseContent reports whether a user may publish an artifact's content without sending it. Written files
// are excluded, because their job decides who may read them.
func canReuseContent(user *access.User, a *pb.Artifact) bool {
	return stored.Purpose(a.GetPurpose(), a.GetName(), nil).Kind != stored.WrittenFiles && access.CanReadArtifact(user, a)
}

// readableVersionsWithContent iterates over the artifact versions with the given digest that the
// caller may read.
func readableVersionsWithContent(ctx context.Context, st *state.State, digest []byte) iter.Seq[*pb.ArtifactVersion] {
	user := auth.FromContext(ctx).UserRecord()
	return func(yield func(*pb.ArtifactVersion) bool) {
		for v := range st.ArtifactVersions("") {
			if bytes.Equal(v.ManifestSha256, digest) && canReuseContent(user, st.Artifact(v.Artifact)) && !yield(v) {
				return
			}
		}
	}
}

func canReadContent(ctx context.Context, st *state.State, digest []byte) bool {
	if isClusterOperator(ctx) {
		return true
	}
	for range readableVersionsWithContent(ctx, st, digest) {
		return true
	}
	return false
}

// describeUploader describes the caller to a node that receives the content with the given digest.
// The readable content is the uploaded content, if applicable, and the node's newest versions.
func describeUploader(ctx context.Context, st *state.State, nodeID string, digest []byte) *pb.ContentUploader {
	by := &pb.ContentUploader{Id: uploaderID(ctx), ReadsAll: isClusterOperator(ctx)}
	if canReadContent(ctx, st, digest) {
		by.Readable = [][]byte{digest}
		return by
	}
	user := auth.FromContext(ctx).UserRecord()
	var versions []*pb.ArtifactVersion
	for v := range st.NodeArtifacts(nodeID) {
		if canReuseContent(user, st.Artifact(v.Artifact)) {
			versions = append(versions, v)
		}
	}
	slices.SortFunc(versions, func(a, b *pb.ArtifactVersion) int { return cmp.Compare(b.CreatedMs, a.CreatedMs) })
	for _, v := range versions[:min(len(versions), maxReadableDigests)] {
		by.Readable = append(by.Readable, v.ManifestSha256)
	}
	return by
}

// statPublishableContent describes content on a node, or returns an error if the caller may not
// publish the content.
func statPublishableContent(ctx context.Context, st *state.State, agent pb.AgentServiceClient, node *pb.Node, digest []byte) (*pb.ContentStat, error) {
	req, readable := &pb.StatContentRequest{ManifestSha256: digest}, canReadContent(ctx, st, digest)
	if !readable {
		req.UploaderId = uploaderID(ctx)
	}
	callCtx, cancel := context.WithTimeout(ctx, statTimeout)
	defer cancel()
	stat, err := agent.StatContent(callCtx, req)
	if err != nil {
		return nil, fault.Crossed(err, false)
	}
	if !readable && !stat.UploaderVerified {
		return nil, permissionDenied("node %s cannot confirm that you uploaded this content", node.Name).Hint("push the files again")
	}
	return stat, nil
}
