package follower

import (
	"bytes"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// stallTimeout is how long replicas that cannot fetch a version delay newer versions.
const stallTimeout = 10 * time.Minute

// candidate is the newest checkpoint or artifact version of a service's source.
type candidate struct {
	offer *pb.WeightsOffer // without content
	// The remaining fields are set only for a checkpoint.
	checkpoint *pb.Checkpoint
	holders    []*pb.Node // the ready nodes that have the checkpoint; at least one
}

// findCandidate returns what a service must be offered at the Unix time nowMS, or nil.
func findCandidate(st *state.State, service *pb.Job, nowMS int64) *candidate {
	spec, status := service.Spec.Service.Weights, service.Serving.Weights
	if !acceptsOffer(st, service, nowMS) {
		return nil
	}
	if spec.Artifact != nil {
		v := st.FindArtifactVersion(spec.Artifact)
		if source := state.ContentIdentity(int64(v.GetVersion()), v.GetManifestSha256()); len(readyNodes(st, v.GetNodeIds())) > 0 && !bytes.Equal(source, status.Source) {
			return &candidate{offer: &pb.WeightsOffer{Source: source, Number: int64(v.Version)}}
		}
		return nil
	}
	steps := st.SavedSteps(spec.Job)
	at := slices.IndexFunc(steps, func(s state.SavedStep) bool { return s.Usable })
	if at < 0 {
		return nil
	}
	step := &steps[at]
	c := &candidate{offer: &pb.WeightsOffer{Source: step.Identity(), Number: step.Step}, checkpoint: step.Main(), holders: readyNodes(st, step.Main().NodeIds)}
	// Weights whose copies are all gone are extracted again.
	isLost := func(v *pb.WeightVersion) bool {
		return v != nil && v.Number == step.Step && status.RejectedReason == "" && !isReachable(st, v)
	}
	if len(c.holders) == 0 || bytes.Equal(c.offer.Source, status.Source) && !isLost(status.Current) && !isLost(status.Next) {
		return nil
	}
	// The node that saved the checkpoint has the previous version too, which is the base of the delta.
	saver := st.Task(state.TaskID(spec.Job, step.Epoch, c.checkpoint.Rank)).GetNodeId()
	if i := slices.IndexFunc(c.holders, func(n *pb.Node) bool { return n.Id == saver }); i > 0 {
		c.holders[0], c.holders[i] = c.holders[i], c.holders[0]
	}
	return c
}

// acceptsOffer reports whether the service is done with its earlier versions. Versions that appear in the
// meantime are skipped, except for the newest.
func acceptsOffer(st *state.State, service *pb.Job, nowMS int64) bool {
	status := service.Serving.Weights
	if status.Trials > 0 || status.NextRevision > 0 {
		return false
	}
	if nowMS-status.ChangedMs >= stallTimeout.Milliseconds() {
		return true
	}
	for r := range st.Replicas(service.Id) {
		t := st.Task(state.TaskID(r.Id, r.Epoch, 0))
		if !t.GetReady() || st.Node(t.NodeId).GetState() != pb.NodeState_NODE_STATE_READY {
			continue
		}
		if v := state.WantedWeights(service, r); state.IsLoadingWeights(r) || v != nil && isReachable(st, v) {
			return false
		}
	}
	return true
}

func isReachable(st *state.State, v *pb.WeightVersion) bool {
	return len(readyNodes(st, st.ArtifactVersion(v.Content.Name, v.Content.Version).GetNodeIds())) > 0
}

func readyNodes(st *state.State, ids []string) (nodes []*pb.Node) {
	for _, id := range ids {
		if n := st.Node(id); n.GetState() == pb.NodeState_NODE_STATE_READY {
			nodes = append(nodes, n)
		}
	}
	return nodes
}
