package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
)

// Limits on the number of inputs and outputs per role.
const (
	maxInputs  = limits.Inputs
	maxOutputs = limits.Outputs
)

// resolveInputs returns a copy of spec with the inputs resolved to an exact version and digest, so
// that all attempts read the same bytes. It also checks that the job may read its inputs and write
// its outputs. Outputs of the job's dependencies are left to bindUpstreamInputs. The spec of a cron
// job is returned unchanged, because each cron run resolves the references when the run is created.
func (a *applier) resolveInputs(spec *pb.JobSpec, who actor) (*pb.JobSpec, *pb.Fault) {
	spec, f := a.resolveEvaluation(spec, who)
	if f != nil {
		return nil, f
	}
	if spec, f = a.resolveVolumes(spec, who); f != nil {
		return nil, f
	}
	if !slices.ContainsFunc(a.rolesWithInputs(spec), func(r *pb.RoleSpec) bool { return len(r.Inputs)+len(r.Outputs) > 0 }) {
		return spec, nil
	}
	if !a.txn.Supports(stateversion.Artifacts) {
		return nil, a.storableError(pb.ErrorKind_ERROR_KIND_CONFLICT, "upgrade every server", "the cluster's state version does not support artifacts yet")
	}
	next := proto.CloneOf(spec)
	for i, role := range a.rolesWithInputs(next) {
		for k, in := range role.Inputs {
			if a.isUpstreamInput(spec, in.Artifact) {
				continue
			}
			if f := a.resolveInput(in, who); f != nil {
				return nil, subjobs.WrapRoleFault(spec, i, withField(f, fmt.Sprintf("inputs[%d].artifact", k)))
			}
		}
		for k, out := range role.Outputs {
			var f *pb.Fault
			if existing := a.txn.Artifact(out.Artifact); existing != nil {
				f = cmp.Or(a.checkOutputAccess(existing, who), a.checkTemporaryOutput(existing, out, who.queue))
			} else {
				_, f = a.claimArtifactName(out.Artifact, who.queue, who)
			}
			f = cmp.Or(f, a.checkNotReservedName(out.Artifact))
			if f != nil {
				return nil, subjobs.WrapRoleFault(spec, i, withField(f, fmt.Sprintf("outputs[%d].artifact", k)))
			}
		}
	}
	if spec.Cron != nil {
		return spec, nil
	}
	return next, nil
}

// resolveInput pins an input that no dependency writes.
func (a *applier) resolveInput(in *pb.InputSpec, who actor) *pb.Fault {
	v, f := a.resolveArtifactRef(in.Artifact, who)
	if f != nil {
		return f
	}
	isOwnTag := in.Artifact.Tag == "" || in.Artifact.Tag == v.ArrayPart.GetTag()
	if arrayoutput.IsNamedBy(in.Artifact, v) && (isOwnTag || a.txn.Supports(stateversion.ArrayRecords)) {
		readWholeArray(in)
	}
	if state.IsArrayInput(in) {
		if f := a.checkArrayOutput(v); f != nil {
			return f
		}
	}
	return a.pinInput(in, v, in.Artifact.Tag)
}

// readWholeArray gives an input the default layout, unless it has a layout or is no data.
func readWholeArray(in *pb.InputSpec) {
	if in.Use == pb.InputUse_INPUT_USE_UNSPECIFIED {
		in.Layout = cmp.Or(in.Layout, pb.InputLayout_INPUT_LAYOUT_MERGED)
	}
}

// pinInput sets an input to an exact version.
func (a *applier) pinInput(in *pb.InputSpec, v *pb.ArtifactVersion, tag string) *pb.Fault {
	isUnavailable := len(v.NodeIds) == 0 && !state.HasManagedCopy(v)
	if isUnavailable && v.Store.GetStoredMs() > 0 && a.txn.Supports(stateversion.RemovalLoss) {
		hint := fmt.Sprintf("download the version with llmos data pull --store, and then run: llmos data push PATH %s", v.Artifact)
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, hint, "version %d of artifact %s is only in the store: no node has a copy", v.Version, v.Artifact)
	}
	if isUnavailable {
		return a.storableError(pb.ErrorKind_ERROR_KIND_CONFLICT, fmt.Sprintf("push the artifact again: llmos data push PATH %s", v.Artifact),
			"version %d of artifact %s is lost: no node has a copy", v.Version, v.Artifact)
	}
	in.Artifact = &pb.ArtifactRef{Name: v.Artifact, Tag: tag, Version: v.Version, ManifestSha256: v.ManifestSha256}
	return nil
}

// checkInputsReachable returns an error if neither a ready node nor a store provides one of the job's inputs.
// An environment build can run without its stored wheels.
func (a *applier) checkInputsReachable(job *pb.Job) *pb.Fault {
	for in := range state.JobInputs(job.Spec) {
		if in.Path == taskconventions.WheelsDir && a.txn.Supports(stateversion.StoredWheels) {
			continue
		}
		v := a.txn.ArtifactVersion(in.Artifact.Name, in.Artifact.Version)
		if v != nil && state.IsArrayInput(in) {
			if f := a.checkArrayOutputReachable(job, v); f != nil {
				return f
			}
		} else if !a.isOnReadyNode(v) && !state.HasManagedCopy(v) {
			return state.NewFault(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "wait until a node with a copy is reachable, or push the same files again",
				"no reachable node has version %d of artifact %s, which is an input of job %s", in.Artifact.Version, in.Artifact.Name, job.Id)
		}
	}
	return nil
}

func (a *applier) isOnReadyNode(v *pb.ArtifactVersion) bool {
	return slices.ContainsFunc(v.GetNodeIds(), func(id string) bool { return isReadyNode(a.txn, id) })
}

// authorizeOutput returns the actor and the source description for an artifact version that a task
// publishes. It returns an error if the task's role does not declare that output.
func (a *applier) authorizeOutput(task *pb.Task, name string) (artifactWriter, string, *pb.Fault) {
	job := a.txn.Job(task.JobId)
	for out, names := range a.declaredOutputs(job, task) {
		if slices.Contains(names, name) {
			by := artifactWriter{actor: jobActor(job), scope: state.JobQueue(job.Spec), purpose: outputPurpose(out)}
			if a.txn.Supports(stateversion.UploadedCode) {
				by.keepMS = out.KeepMs
			}
			if by.scope == state.DefaultQueue && by.keepMS <= 0 && a.sharesDefaultOutputs() {
				by.scope = ""
			}
			var f *pb.Fault
			if existing := a.txn.Artifact(name); existing != nil {
				f = a.checkOutputAccess(existing, by.actor)
			}
			return by, fmt.Sprintf("job %s, %s", job.Id, out.Path), f
		}
	}
	return artifactWriter{}, "", state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "discard the report", "rank %d of job %s does not declare the output artifact %s", task.Rank, job.Id, truncateText(name))
}

// checkOutputAccess returns an error unless a job's output may become a version of an existing
// artifact. An output needs the same permission as a push.
func (a *applier) checkOutputAccess(existing *pb.Artifact, by actor) *pb.Fault {
	if f := a.checkArtifactAccess(existing, by); f != nil {
		return f
	}
	isOwn := existing.Queue == by.queue || existing.Owner == by.user && by.limit == nil
	if !a.txn.Supports(stateversion.Tenants) || isOwn || a.keepsOutputAfterTransfer(by.job, existing) || access.CanWriteArtifact(a.rightsOf(by), existing) {
		return nil
	}
	return a.dataDeniedError(by, existing.Queue)
}

// keepsOutputAfterTransfer reports whether a job that has changed its owner may keep writing an
// artifact. That is so if the job's submitter owns the artifact, or if the job wrote the newest
// version. A service is excluded, because an update can change its outputs. job may be nil.
func (a *applier) keepsOutputAfterTransfer(job *pb.Job, artifact *pb.Artifact) bool {
	if job.GetParent() != "" {
		job = a.txn.Job(job.Parent)
	}
	if job == nil || state.IsService(job) {
		return false
	}
	submitter := a.txn.RequestRecord(job.RequestId).GetUser()
	writer := a.txn.ArtifactVersion(artifact.Name, artifact.Newest).GetJobId()
	return submitter != "" && submitter != job.User && submitter == artifact.Owner || writer == job.Id || strings.HasPrefix(writer, job.Id+"_")
}

// checkInputsAndOutputs validates the inputs and outputs of a role.
func checkInputsAndOutputs(path string, role *pb.RoleSpec) *pb.Fault {
	if len(role.Inputs) > maxInputs || len(role.Outputs) > maxOutputs {
		return invalidFieldError(path+".inputs", "the role has %d inputs and %d outputs; the limits are %d inputs and %d outputs", len(role.Inputs), len(role.Outputs), maxInputs, maxOutputs)
	}
	for i, in := range role.Inputs {
		field := fmt.Sprintf("%s.inputs[%d]", path, i)
		if f := state.CheckArtifactRef(in.GetArtifact()); f != nil {
			return withField(f, field+".artifact")
		}
		if len(in.Path) > maxTextBytes || in.Shard < 0 || in.Shard > pb.InputShard_INPUT_SHARD_BY_RANK {
			return invalidFieldError(field, "invalid input: the path is too long (%d bytes) or the shard mode %d is unknown", len(in.Path), in.Shard)
		}
		isData := in.Use == pb.InputUse_INPUT_USE_UNSPECIFIED
		if state.IsArrayInput(in) && (in.Layout < 0 || in.Layout > pb.InputLayout_INPUT_LAYOUT_BY_INDEX || !isData) {
			return invalidFieldError(field+".layout", "invalid input: the layout %d is unknown, or the input is code or an environment", in.Layout)
		}
	}
	for i, out := range role.Outputs {
		field := fmt.Sprintf("%s.outputs[%d]", path, i)
		switch {
		case !state.IsValidArtifactName(state.OutputArtifactName(out, state.NoArrayIndex, maxTasks)):
			return invalidFieldError(field+".artifact", "invalid artifact name %q", truncateText(out.GetArtifact()))
		case out.Tag != "" && !state.IsValidTag(out.Tag):
			return invalidFieldError(field+".tag", "invalid tag %q", truncateText(out.Tag))
		case out.Path == "" || len(out.Path) > maxTextBytes || out.Ranks < 0 || out.Ranks > pb.OutputRanks_OUTPUT_RANKS_EACH:
			return invalidFieldError(field, "invalid output: the path is empty or too long (%d bytes), or the ranks value %d is unknown", len(out.Path), out.Ranks)
		case slices.ContainsFunc(role.Outputs[:i], func(o *pb.OutputSpec) bool { return o.Artifact == out.Artifact }):
			return invalidFieldError(field+".artifact", "duplicate output artifact %q", out.Artifact)
		}
	}
	return nil
}
