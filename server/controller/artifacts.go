package controller

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// artifactAsCheckpoint converts an artifact version to a pb.Checkpoint, which the agent protocol
// uses for both kinds of content. Epoch holds the version number.
func artifactAsCheckpoint(v *pb.ArtifactVersion) *pb.Checkpoint {
	return &pb.Checkpoint{Artifact: v.Artifact, Epoch: v.Version, Name: v.ContentName, ManifestSha256: v.ManifestSha256, SizeBytes: v.SizeBytes,
		Files: v.Files, SavedMs: v.CreatedMs}
}

// artifactWithProvenance is like artifactAsCheckpoint, and adds the provenance that a holder stores
// with the version.
func (c *Controller) artifactWithProvenance(v *pb.ArtifactVersion) *pb.Checkpoint {
	content := artifactAsCheckpoint(v)
	if a := c.st.Artifact(v.Artifact); a != nil {
		content.Provenance = &pb.ArtifactProvenance{Generation: compat.ClusterGeneration(c.st.Cluster()).Number, Owner: a.Owner, Queue: a.Queue,
			User: v.User, Source: v.Source, Copies: v.Copies}
	}
	return content
}

// artifactReportCommand converts an agent's artifact report to a command. The report either
// publishes a task's output, or records that the node has stored or lost a version.
func artifactReportCommand(node string, r *pb.CheckpointReport) *pb.Command {
	k := r.Checkpoint
	if k.JobId != "" && !r.Lost {
		return &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: node, Tag: r.Tag, Version: &pb.ArtifactVersion{
			Artifact: k.Artifact, ManifestSha256: k.ManifestSha256, ContentName: k.Name, SizeBytes: k.SizeBytes, Files: k.Files,
			JobId: k.JobId, Epoch: k.Epoch, Rank: k.Rank, BuildInputs: r.BuildInputs}}}}
	}
	hold := &pb.HoldArtifact{NodeId: node, Artifact: k.Artifact, Version: k.Epoch, ManifestSha256: k.ManifestSha256, Lost: r.Lost, Reason: r.Reason}
	if k.Provenance != nil && !r.Lost {
		hold.Provenance, hold.Content = k.Provenance, &pb.ArtifactVersion{ContentName: k.Name, SizeBytes: k.SizeBytes, Files: k.Files, CreatedMs: k.SavedMs}
	}
	return &pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}}
}

// artifactHoldingsCache caches the artifact versions that each node should hold. Artifacts can be
// numerous and change much less often than jobs, so the holdings are recomputed only when artifacts
// or nodes change.
type artifactHoldingsCache struct {
	byNode       map[string][]*pb.Holding
	computedFrom *state.State
	nodes        replicationNodes
}

// planArtifactHoldings returns, by node ID, the artifact versions that each node holds or should
// fetch as an additional replica. Replicas beyond the wanted count are marked as spare. A spare
// replica was fetched for a task and remains as a cache for later tasks.
func (c *Controller) planArtifactHoldings(eligible replicationNodes) map[string][]*pb.Holding {
	h := &c.replication.artifacts
	if h.computedFrom != nil && c.st.SameArtifacts(h.computedFrom) && c.st.SameNodes(h.computedFrom) && slices.Equal(eligible.sources, h.nodes.sources) && slices.Equal(eligible.targets, h.nodes.targets) {
		return h.byNode
	}
	*h = artifactHoldingsCache{byNode: map[string][]*pb.Holding{}, computedFrom: c.st, nodes: eligible}
	byQueue := map[string]replicationNodes{}
	servingNodes := c.nodesByLoadedWeights()
	for v := range c.st.ArtifactVersions("") {
		if len(v.NodeIds) == 0 {
			continue
		}
		wanted := int(v.Copies)
		if wanted == 0 {
			wanted = state.DefaultReplicaCount
		}
		content := c.artifactWithProvenance(v)
		queue := content.Provenance.GetQueue()
		if _, known := byQueue[queue]; !known {
			byQueue[queue] = eligible.forArtifactsOf(queue)
		}
		eligible := byQueue[queue]
		targets := replicaTargets{ids: eligible.targets, node: eligible.node}
		hasEnough := targets.hasEnoughReplicas(v.NodeIds, wanted)
		if !hasEnough && countInSorted(v.NodeIds, eligible.sources) > 0 {
			// All versions of an artifact go to the same node, which then receives only their differences.
			search := targets.preferNodes(servingNodes[string(v.ManifestSha256)], targets.searchByName(v.Artifact))
			target := targets.pickNewHolder(v.NodeIds, wanted, c.replication.stalls.stalledNodes(content), search)
			h.byNode[target] = append(h.byNode[target], &pb.Holding{Checkpoint: content, Sources: c.readySources(v.NodeIds, target)})
		}
		spare := surplusReplicaNodes(v, targets, wanted)
		replicated := hasEnough && len(eligible.targets) > 0
		for _, id := range v.NodeIds {
			// A limited node that is not a target stores an artifact only because one of its queues used it.
			isSpare := slices.Contains(spare, id) || replicated && !state.NodeAllowsQueue(eligible.limited[id], queue) && !targets.contains(id)
			h.byNode[id] = append(h.byNode[id], &pb.Holding{Checkpoint: content, Held: true, Sources: c.readySources(v.NodeIds, id), Spare: isSpare})
		}
	}
	return h.byNode
}

// surplusReplicaNodes returns the holders of a version in excess of the wanted replica count. The
// holders that stay are chosen like new holders, so they are on different machines if possible.
func surplusReplicaNodes(v *pb.ArtifactVersion, targets replicaTargets, wanted int) []string {
	if countInSorted(v.NodeIds, targets.ids) <= wanted {
		return nil
	}
	holders := replicaTargets{ids: targets.counted(v.NodeIds), node: targets.node}
	var kept []string
	for range wanted {
		kept = append(kept, holders.pickNewHolder(kept, wanted, nil, holders.searchByName(v.Artifact)))
	}
	return slices.DeleteFunc(holders.ids, func(id string) bool { return slices.Contains(kept, id) })
}

// taskInputs returns the input artifacts of a task, each with the nodes that can serve the content.
func (c *Controller) taskInputs(t *pb.Task, j *pb.Job, a *pb.Attempt) (out []*pb.AssignedInput) {
	for i, role := range j.GetSpec().GetRoles() {
		if role.Name != t.Role {
			continue
		}
		for _, in := range role.Inputs {
			ref := in.Artifact
			assigned := &pb.AssignedInput{Path: in.Path, Name: fmt.Sprintf("%s@%d", ref.GetName(), ref.GetVersion()), Use: in.Use}
			if in.Shard == pb.InputShard_INPUT_SHARD_BY_RANK {
				assigned.Part, assigned.Parts = t.Index, state.AttemptRoleCounts(j.Spec, a)[i]
			}
			assigned.Content = c.artifactHolding(ref, t.NodeId)
			out = append(out, assigned)
		}
	}
	return out
}

// artifactHolding describes the artifact version that a task on the given node needs.
func (c *Controller) artifactHolding(ref *pb.ArtifactRef, node string) *pb.Holding {
	v := c.st.ArtifactVersion(ref.GetName(), ref.GetVersion())
	// The version was deleted after the job finished; the task is being stopped.
	if v == nil {
		v = &pb.ArtifactVersion{Artifact: ref.GetName(), Version: ref.GetVersion(), ManifestSha256: ref.GetManifestSha256()}
	}
	return &pb.Holding{Checkpoint: c.artifactWithProvenance(v), Held: slices.Contains(v.NodeIds, node), Sources: c.readySources(v.NodeIds, node)}
}

// taskOutputs returns the outputs that a task must publish on success, with the artifact names that
// the state machine expects.
func (c *Controller) taskOutputs(t *pb.Task, job *pb.Job, role *pb.RoleSpec) (out []*pb.OutputSpec) {
	index := int32(state.NoArrayIndex)
	if c.st.Supports(stateversion.ArrayIndices) {
		index = job.GetArrayIndex()
	}
	for _, o := range role.GetOutputs() {
		if t.Index == 0 || o.Ranks == pb.OutputRanks_OUTPUT_RANKS_EACH {
			out = append(out, &pb.OutputSpec{Artifact: state.OutputArtifactName(o, index, t.Index), Path: o.Path, Tag: o.Tag})
		}
	}
	return out
}

// toSchedulerInput converts an artifact version to the scheduler's representation.
func toSchedulerInput(v *pb.ArtifactVersion) scheduler.InputArtifact {
	return scheduler.InputArtifact{ID: fmt.Sprintf("%s@%d", v.Artifact, v.Version), Bytes: v.SizeBytes}
}

// toSchedulerInputs returns the distinct input artifact versions of a spec.
func toSchedulerInputs(st *state.State, spec *pb.JobSpec) (values []scheduler.InputArtifact) {
	for in := range state.JobInputs(spec) {
		v := st.FindArtifactVersion(in.Artifact)
		if v == nil {
			continue
		}
		if value := toSchedulerInput(v); !slices.Contains(values, value) {
			values = append(values, value)
		}
	}
	return values
}

// missingInputBytes returns the total size of the inputs that a node would have to fetch.
func missingInputBytes(st *state.State, inputs []scheduler.InputArtifact, nodeID string) (missing int64) {
	for _, in := range inputs {
		missing += in.Bytes
	}
	if missing == 0 {
		return 0
	}
	for v := range st.NodeArtifacts(nodeID) {
		if slices.Contains(inputs, toSchedulerInput(v)) {
			missing -= v.SizeBytes
		}
	}
	return missing
}

// describeInputLocality describes how many of a gang's nodes already hold all its inputs. It
// returns "" if the job has no inputs.
func describeInputLocality(st *state.State, inputs []scheduler.InputArtifact, tasks []*pb.TaskPlacement) string {
	if len(inputs) == 0 {
		return ""
	}
	nodes := make([]string, len(tasks))
	for i, t := range tasks {
		nodes[i] = t.NodeId
	}
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)
	holding := 0
	for _, id := range nodes {
		if missingInputBytes(st, inputs, id) == 0 {
			holding++
		}
	}
	if holding == len(nodes) {
		return "the job's inputs are already on the selected nodes"
	}
	return fmt.Sprintf("the job's inputs are already on %d of %d nodes; the other nodes will download them", holding, len(nodes))
}
