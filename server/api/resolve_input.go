package api

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
)

// This file decides what the name of an input means. Other users can predict such names, so the
// decision depends on who made an object, and never on the name alone.

// ResolveInput selects the environment, checkpoint or artifact version that a name means for the caller.
func (s *clusterService) ResolveInput(ctx context.Context, req *pb.ResolveInputRequest) (*pb.ResolveInputResponse, error) {
	queue, err := auth.ResolveActingQueue(ctx, cmp.Or(req.GetQueue(), state.DefaultQueue), access.SubmitJobs)
	if err != nil {
		return nil, err
	}
	secret, isSecret := strings.CutPrefix(req.GetArtifact().GetName(), jobinput.SecretPrefix)
	if f := state.CheckArtifactRef(req.GetArtifact()); f != nil && !isSecret {
		return nil, fault.Of(f)
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if isSecret {
		return resolveSecret(auth.FromContext(ctx), st, queue, secret)
	}
	if p := auth.FromContext(ctx); p.TaskID() != "" {
		return resolveForTask(p, st, queue, req)
	}
	if req.Use == pb.InputUse_INPUT_USE_ENVIRONMENT {
		return findEnvironment(auth.FromContext(ctx).UserRecord(), st, queue, req), nil
	}
	resp, err := s.resolveNumberedInput(ctx, st, queue, req.Artifact)
	if err != nil || resp.JobId == "" {
		return resp, err
	}
	return resp, auth.CheckJobReference(ctx, st, req.Artifact.Name, queue)
}

// resolveSecret identifies the version of the secret that the caller's job in queue would receive.
// Such a job could read the value, so the caller needs no permission to list the secret.
func resolveSecret(p *auth.Principal, st *state.State, queue, name string) (*pb.ResolveInputResponse, error) {
	personal := access.FindPersonalSecret(st, p.UserID(), p.UserRecord().Limit(), queue, name)
	secret := cmp.Or(personal, access.FindSecret(st, queue, name))
	if p.TaskID() != "" {
		job := st.Job(st.Task(p.TaskID()).GetJobId())
		if job == nil || queue != state.JobQueue(job.Spec) {
			return nil, taskLookupError()
		}
		secret = access.FindJobSecret(st, job, name)
	}
	digest := sha256.Sum256(fmt.Appendln(nil, secret.GetQueue(), secret.GetVersion(), secret.GetSetMs()))
	return &pb.ResolveInputResponse{BuildInputs: []*pb.BuildInput{{Name: jobinput.SecretPrefix + name, Digest: digest[:]}}}, nil
}

func taskLookupError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a task can look up only the environments of its own queue").
		Hint("to use your own credentials inside the task, run: llmos login")
}

// resolveForTask finds an environment in the calling task's queue. The response names only a build that
// the task's job has submitted, because the owner's other jobs are hidden from the task.
func resolveForTask(p *auth.Principal, st *state.State, queue string, req *pb.ResolveInputRequest) (*pb.ResolveInputResponse, error) {
	job := st.Job(st.Task(p.TaskID()).GetJobId())
	if job == nil || req.Use != pb.InputUse_INPUT_USE_ENVIRONMENT || queue != state.JobQueue(job.Spec) {
		return nil, taskLookupError()
	}
	resp := findEnvironment(p.UserRecord(), st, queue, req)
	if resp.JobId != "" && !st.IsOwnedBy(st.Job(resp.JobId), job.Id) {
		resp.JobId = ""
	}
	return resp, nil
}

// findEnvironment returns the newest environment that user built with the rights that a job in queue
// would have now, or else the user's unfinished build.
func findEnvironment(user *access.User, st *state.State, queue string, req *pb.ResolveInputRequest) *pb.ResolveInputResponse {
	resp := &pb.ResolveInputResponse{}
	for v := range st.ArtifactVersions(req.Artifact.Name) {
		isOwn := v.Origin.GetQueue() == queue && access.HasSameRights(v.Origin.Limit, user.Limit()) &&
			(req.UnixUser == "" || state.IsSameAccount(v.Origin.UnixUser, req.UnixUser))
		if isOwn && v.User == user.ID && v.JobId != "" && len(v.NodeIds) > 0 {
			resp.Artifact, resp.BuildInputs = exactRef(v), v.BuildInputs
		}
	}
	build := st.UnfinishedJobByName(queue, jobspec.BuildJobName(req.Artifact.Name))
	if resp.Artifact == nil && build != nil && build.User == user.ID && access.HasSameRights(build.Limit, user.Limit()) {
		resp.JobId = build.Id
	}
	return resp
}

func exactRef(v *pb.ArtifactVersion) *pb.ArtifactRef {
	return &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256}
}

// resolveNumberedInput decides whether NAME@NUMBER is an artifact version or a job's checkpoint. An
// artifact of the job's own queue wins. Another queue's artifact is used only if the caller has no job
// with that name.
func (s *clusterService) resolveNumberedInput(ctx context.Context, st *state.State, queue string, ref *pb.ArtifactRef) (*pb.ResolveInputResponse, error) {
	job := auth.FindReferencedJob(ctx, st, ref.Name, queue)
	artifact, err := auth.FindVisibleArtifact(ctx, st, ref.Name)
	if err != nil {
		return &pb.ResolveInputResponse{JobId: job.GetId()}, nil
	}
	if comesFromQueue(artifact, st.FindArtifactVersion(ref), queue) {
		return &pb.ResolveInputResponse{Artifact: ref}, nil
	}
	isOwn := func(j *pb.Job) bool {
		return state.JobQueue(j.Spec) == queue || j.User == callerUserID(ctx) && !j.Limit.GetOtherAuthor()
	}
	if job == nil || !isOwn(job) {
		archived, err := s.b.Archive().FindJobFunc(ref.Name, isOwn)
		if err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the job archive: %w", err)
		} else if archived == nil {
			return &pb.ResolveInputResponse{Artifact: ref}, nil
		}
		job = archived.Job
	}
	if slices.ContainsFunc(st.SavedSteps(job.Id), func(s state.SavedStep) bool { return s.Usable && uint64(s.Step) == ref.Version }) {
		return &pb.ResolveInputResponse{JobId: job.Id}, nil
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the input %s@%d is ambiguous: job %s has no checkpoint at step %d, and artifact %s does not come from queue %s",
		ref.Name, ref.Version, job.Id, ref.Version, ref.Name, queue).
		Hint("for the artifact, use %s%s@%d; for a checkpoint, use %sJOB@STEP", jobspec.ArtifactScheme, ref.Name, ref.Version, jobspec.CheckpointScheme)
}

// comesFromQueue reports whether a version of an artifact was made in queue, or was placed there by a
// user from outside the queue's subtree, who needed a role in the queue. v may be nil.
func comesFromQueue(artifact *pb.Artifact, v *pb.ArtifactVersion, queue string) bool {
	origin := v.GetOrigin()
	if origin == nil {
		return cmp.Or(artifact.Queue, state.DefaultQueue) == queue
	}
	return origin.Queue == queue || artifact.Queue == queue && !state.IsQueueWithin(origin.Queue, queue)
}
