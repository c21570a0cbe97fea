package follower

import (
	"bytes"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// candidate is the newest checkpoint or artifact version of a service's source.
type candidate struct {
	offer *pb.WeightsOffer // without content
	// The remaining fields are set only for a checkpoint.
	checkpoint *pb.Checkpoint
	request    *pb.ExtractWeightsRequest
	holders    []*pb.Node // the ready nodes that have or can download the checkpoint; at least one
}

// findCandidate returns what a service must be offered at the Unix time nowMS, or nil.
func findCandidate(st *state.State, service *pb.Job, nowMS int64) *candidate {
	spec, status := service.Spec.Service.Weights, service.Serving.Weights
	if !st.AcceptsWeightsOffer(service, nowMS) {
		return nil
	}
	if spec.Artifact != nil {
		v := st.FindArtifactVersion(spec.Artifact)
		if source := state.ContentIdentity(int64(v.GetVersion()), v.GetManifestSha256()); len(readyNodes(st, v.GetNodeIds())) > 0 && !bytes.Equal(source, status.Source) {
			return &candidate{offer: &pb.WeightsOffer{Source: source, Number: int64(v.Version)}}
		}
		return nil
	}
	save, ok := st.FollowedSave(service)
	step := save.Step
	switch {
	case !ok, step == nil && len(status.Source) == 0:
		return nil
	case step == nil:
		return &candidate{offer: &pb.WeightsOffer{Initial: true}}
	}
	c := &candidate{offer: &pb.WeightsOffer{Source: save.Identity(), Number: step.Step}, checkpoint: step.Main(), holders: readyNodes(st, step.Main().NodeIds)}
	// Weights whose copies are all gone are extracted again.
	isLost := func(v *pb.WeightVersion) bool {
		return v != nil && v.Number == step.Step && status.RejectedReason == "" && !st.IsWeightVersionReachable(v)
	}
	if bytes.Equal(c.offer.Source, status.Source) && !isLost(status.Current) && !isLost(status.Next) {
		return nil
	}
	job := st.Job(spec.Job)
	// The job's own patterns can find a model in the checkpoint of another job.
	searchesAgain := step.Epoch == 0 && len(job.Spec.Checkpoint.GetModel()) > 0
	if problem := step.Model().GetProblem(); problem != "" && !searchesAgain {
		c.offer.Problem = problem
		return &candidate{offer: c.offer}
	}
	c.request = extractRequest(job, step)
	if save.Stored != nil {
		c.request.Stored = state.StoredPartVersion(save.Stored, c.checkpoint)
		c.holders = nodesForQueue(st, state.JobQueue(job.Spec))
	}
	if len(c.holders) == 0 {
		return nil
	}
	// The trainer's node has the previous version too, which is the base of the delta.
	saver := st.Task(state.TaskID(job.Id, job.Epoch, c.checkpoint.Rank)).GetNodeId()
	if i := slices.IndexFunc(c.holders, func(n *pb.Node) bool { return n.Id == saver }); i > 0 {
		c.holders[0], c.holders[i] = c.holders[i], c.holders[0]
	}
	return c
}

// nodesForQueue returns the ready nodes that may store the data of a queue.
func nodesForQueue(st *state.State, queue string) (nodes []*pb.Node) {
	for n := range st.Nodes() {
		if n.State == pb.NodeState_NODE_STATE_READY && state.NodeAllowsQueue(n, queue) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

func readyNodes(st *state.State, ids []string) (nodes []*pb.Node) {
	for _, id := range ids {
		if n := st.Node(id); n.GetState() == pb.NodeState_NODE_STATE_READY {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// extractRequest selects the model of a job's step. If the step describes no model, the node
// searches the entry that the step is named after.
func extractRequest(job *pb.Job, step *state.SavedStep) *pb.ExtractWeightsRequest {
	part := step.Main()
	if model := step.Model(); model != nil && model.Problem == "" {
		return &pb.ExtractWeightsRequest{ManifestSha256: part.ManifestSha256, EntryPath: model.Path, IsModelPath: true}
	}
	patterns := job.GetSpec().GetCheckpoint().GetModel()
	return &pb.ExtractWeightsRequest{ManifestSha256: part.ManifestSha256, EntryPath: part.Tree.GetEntryPath(), ModelPatterns: patterns}
}
