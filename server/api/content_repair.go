package api

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// verifyRequestTimeout limits how long a push waits for the other holders to accept a request to
// verify their copies.
const verifyRequestTimeout = 2 * time.Second

// contentRelay is the stream to a client that reads content. It records the parts that one node
// has supplied, so that another node can continue the read.
type contentRelay struct {
	send                  sendPartFunc
	node                  *pb.Node
	started, clientFailed bool
	chunks                []int32
}

// forward sends a part to the client.
func (r *contentRelay) forward(part *pb.ContentPart) error {
	r.started = true
	addressOffer(part.GetOffer(), r.node)
	if k := part.GetChunk(); k != nil {
		r.chunks = append(r.chunks, k.GetNumber())
	}
	err := r.send(part)
	r.clientFailed = err != nil
	return err
}

// remainingRequest returns the request for the parts of req that were not sent. It returns nil if
// the read cannot continue. A node sends the manifest and the fingerprints before the first chunk.
func (r *contentRelay) remainingRequest(req *pb.ReadContentRequest) *pb.ReadContentRequest {
	if !r.started {
		return req
	}
	if r.clientFailed || len(r.chunks) == 0 {
		return nil
	}
	slices.Sort(r.chunks)
	rest := &pb.ContentRanges{}
	for _, wanted := range req.GetChunks().GetRanges() {
		from := wanted.From
		for i, _ := slices.BinarySearch(r.chunks, from); i < len(r.chunks) && r.chunks[i] < wanted.To; i++ {
			if from < r.chunks[i] {
				rest.Ranges = append(rest.Ranges, &pb.ContentRange{From: from, To: r.chunks[i]})
			}
			from = r.chunks[i] + 1
		}
		if from < wanted.To {
			rest.Ranges = append(rest.Ranges, &pb.ContentRange{From: from, To: wanted.To})
		}
	}
	return &pb.ReadContentRequest{ManifestSha256: req.ManifestSha256, Chunks: rest}
}

// verifyOtherCopies makes the ready holders of an artifact's content, except the node that received
// a push, verify their copies in the background. A holder reports a corrupt copy as lost, and
// replication replaces the copy. Errors are ignored, because the scrub also finds corrupt copies.
func (s *clusterService) verifyOtherCopies(ctx context.Context, st *state.State, artifact string, digest []byte, except string) {
	ctx, cancel := context.WithTimeout(ctx, verifyRequestTimeout)
	defer cancel()
	var calls sync.WaitGroup
	defer calls.Wait()
	seen := map[string]bool{except: true}
	for v := range st.ArtifactVersions(artifact) {
		if !bytes.Equal(v.ManifestSha256, digest) {
			continue
		}
		for _, id := range v.NodeIds {
			node := st.Node(id)
			if seen[id] || node.GetState() != pb.NodeState_NODE_STATE_READY {
				continue
			}
			seen[id] = true
			calls.Go(func() {
				if agent, err := s.agentClient(node); err == nil {
					_, _ = agent.StatContent(ctx, &pb.StatContentRequest{ManifestSha256: digest, Verify: true})
				}
			})
		}
	}
}
