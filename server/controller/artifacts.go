package controller

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/scheduler"
)

// taskInputs returns the input artifacts of a task, each with the nodes that can serve the content.
// It omits stored wheels that no node can serve, because the build can compile them again.
func (c *Controller) taskInputs(t *pb.Task, j *pb.Job, a *pb.Attempt) (out []*pb.AssignedInput) {
	for i, role := range j.GetSpec().GetRoles() {
		if role.Name != t.Role {
			continue
		}
		for _, in := range role.Inputs {
			ref := in.Artifact
			assigned := &pb.AssignedInput{Path: in.Path, Name: inputName(ref), Use: in.Use, Layout: in.Layout}
			if in.Shard == pb.InputShard_INPUT_SHARD_BY_RANK {
				assigned.Part, assigned.Parts = t.Index, state.AttemptRoleCounts(j.Spec, a)[i]
			}
			assigned.Content = c.planner.VersionHolding(ref, t.NodeId)
			isAvailable := assigned.Content.Held || len(assigned.Content.Sources) > 0
			if !isAvailable && in.Path == taskconventions.WheelsDir {
				continue
			}
			out = append(out, assigned)
		}
	}
	return out
}

func inputName(ref *pb.ArtifactRef) string {
	return fmt.Sprintf("%s@%d", ref.GetName(), ref.GetVersion())
}

// taskOutputs returns the outputs that a task must publish on success, with the artifact names that
// the state machine expects.
func (c *Controller) taskOutputs(t *pb.Task, job *pb.Job, role *pb.RoleSpec) (out []*pb.OutputSpec) {
	index := job.GetArrayIndex()
	for _, o := range role.GetOutputs() {
		if t.Index == 0 || o.Ranks == pb.OutputRanks_OUTPUT_RANKS_EACH {
			out = append(out, &pb.OutputSpec{Artifact: state.OutputArtifactName(o, index, t.Index), Path: o.Path, Tag: o.Tag, Completes: o.Completes})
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
