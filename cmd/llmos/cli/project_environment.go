package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/cmd/llmos/project"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/jobspec"
)

// This file gives a job its Python dependencies. A separate job builds the environment and stores it as
// an artifact, so the build holds no GPUs and moves to another node if its node fails. The names of
// the job and the artifact contain a hash of the build's inputs, so equal builds happen once.

// maxBuildSubmissions limits the attempts to join or start a build that others start and finish
// at the same time.
const maxBuildSubmissions = 3

// buildEnvPrefixes start the names of the environment variables that can change a build's result.
var buildEnvPrefixes = []string{"UV_", "PIP_"}

// attachEnvironment adds the environment of a project to a role's inputs. It starts a build if the
// environment does not exist.
func (p *jobPreparer) attachEnvironment(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, local jobspec.Project, nodes *pb.InspectWorkdirResponse) error {
	sum, usesCode, err := project.HashDependencies(local.Dir, local.Requirements, local.Setup)
	if err != nil {
		return err
	}
	source := cmp.Or(local.Requirements, "the setup script")
	if p.dryRun {
		p.notify("llmos would install the dependencies from %s, unless that environment is cached", source)
		return nil
	}
	h := sha256.New()
	// The user is part of the hash, so that each user's builds have their own names.
	_, _ = fmt.Fprintf(h, "%q %q %q %x\n", nodes.Caller, cmp.Or(spec.Queue, defaultQueueName), nodes.Platform, sum)
	if role.User != "" {
		_, _ = fmt.Fprintf(h, "user %q\n", role.User)
	}
	for _, name := range slices.Sorted(maps.Keys(role.Env)) {
		if slices.ContainsFunc(buildEnvPrefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) || strings.Contains(local.Setup, name) {
			_, _ = fmt.Fprintf(h, "%q=%q\n", name, role.Env[name])
		}
	}
	if usesCode {
		code, err := p.uploadCode(ctx, spec, local.Dir)
		if err != nil {
			return err
		}
		h.Write(code.ref.ManifestSha256)
	}
	const hashBytes = 6
	in := &pb.InputSpec{Path: taskconventions.EnvironmentDir, Use: pb.InputUse_INPUT_USE_ENVIRONMENT,
		Artifact: &pb.ArtifactRef{Name: fmt.Sprintf("%s/env-%x", cmp.Or(spec.Queue, defaultQueueName), h.Sum(nil)[:hashBytes])}}
	build, err := p.findOrStartBuild(ctx, spec, role, local, nodes, in.Artifact)
	if err != nil {
		return err
	}
	role.Inputs = append(role.Inputs, in)
	if build == "" {
		return nil
	}
	p.notify("installing the dependencies from %s in job %s", source, build)
	// Only a batch job can wait for the output of another job.
	if !p.waitForBuilds && spec.Cron == nil && spec.Kind != pb.JobKind_JOB_KIND_SERVICE {
		if !slices.ContainsFunc(spec.After, func(d *pb.Dependency) bool { return d.Job == build }) {
			spec.After = append(spec.After, &pb.Dependency{Job: build})
		}
		return nil
	}
	if err := p.a.followBuild(ctx, p.s, build); err != nil {
		return err
	}
	if _, err := p.findEnvironment(ctx, spec, role, nodes.Caller, in.Artifact); err != nil || in.Artifact.Version > 0 {
		return err
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "job %s did not store the environment", build).Hint("for details, run: llmos why %s", build)
}

// findEnvironment sets the version in ref if the caller has built the environment. Otherwise it returns
// the ID of the caller's unfinished build, or "".
func (p *jobPreparer) findEnvironment(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, caller string, ref *pb.ArtifactRef) (build string, err error) {
	req := &pb.ResolveInputRequest{Queue: cmp.Or(spec.Queue, defaultQueueName), Artifact: ref, Use: pb.InputUse_INPUT_USE_ENVIRONMENT, UnixUser: role.User}
	found, err := p.resolveInput(ctx, req, caller)
	ref.Version, ref.ManifestSha256 = found.GetArtifact().GetVersion(), found.GetArtifact().GetManifestSha256()
	return found.GetJobId(), err
}

// findOrStartBuild returns the ID of a job that builds the environment ref. If the environment exists,
// it sets the version in ref and returns "".
func (p *jobPreparer) findOrStartBuild(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, local jobspec.Project, nodes *pb.InspectWorkdirResponse, ref *pb.ArtifactRef) (string, error) {
	for attempt := 1; ; attempt++ {
		if running, err := p.findEnvironment(ctx, spec, role, nodes.Caller, ref); err != nil || running != "" || ref.Version > 0 {
			return running, err
		}
		build := newBuildSpec(spec, role, local, ref.Name, nodes.Platform)
		if attempt == maxBuildSubmissions { // another user's job has the name
			build.Name += "-" + strings.ToLower(rand.Text()[:6])
		}
		if local.Dir != "" {
			if err := p.attachCode(ctx, build, build.Roles[0], local.Dir); err != nil {
				return "", err
			}
		}
		callCtx, cancel := context.WithTimeout(ctx, p.timeout)
		resp, err := p.s.SubmitJob(callCtx, &pb.SubmitJobRequest{RequestId: newRequestID(), Spec: build})
		cancel()
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT || attempt == maxBuildSubmissions {
			return resp.GetJobId(), err
		}
	}
}

// newBuildSpec returns the job that builds the environment of a role. The job has the role's user,
// variables and secrets, so that it can reach private package indexes.
func newBuildSpec(spec *pb.JobSpec, role *pb.RoleSpec, local jobspec.Project, artifact, platform string) *pb.JobSpec {
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
	build := &pb.JobSpec{Name: jobspec.BuildJobName(artifact), Kind: pb.JobKind_JOB_KIND_BATCH, Queue: spec.Queue, Priority: spec.Priority, Reservation: spec.Reservation, LostAfterMs: spec.LostAfterMs,
		Framework: pb.Framework_FRAMEWORK_NONE, Placement: &pb.PlacementSpec{Where: spec.GetPlacement().GetWhere()},
		Roles: []*pb.RoleSpec{{Name: jobspec.DefaultRoleName, Count: 1, User: role.User, Secrets: role.Secrets, Env: maps.Clone(role.Env),
			Command: []string{"/bin/sh", "-c", `exec "$LLMOS_PROGRAM" build-env ` + quote(local.Requirements) + " " + quote(local.Setup)},
			Outputs: []*pb.OutputSpec{{Artifact: artifact, Path: taskconventions.EnvironmentDir, KeepMs: taskconventions.SnapshotRetention.Milliseconds()}}}}}
	// These variables can refer to ports, inputs and devices that the build does not have.
	maps.DeleteFunc(build.Roles[0].Env, func(name, value string) bool { return name != "PATH" && strings.Contains(value, "${") })
	jobspec.AddNodeCondition(build, taskconventions.PlatformLabel, platform)
	return build
}

// followBuild copies the log of a build job to standard error until the job has finished. It returns an
// error unless the job has succeeded.
func (a *app) followBuild(ctx context.Context, s *session, id string) error {
	to := *a
	to.out, to.outTTY = a.errOut, a.errTTY
	view, err := s.FindJob(ctx, id)
	if err == nil {
		err = to.printLogsOrExplainEmpty(ctx, s, view.Job, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: true}, false, false, false)
	}
	if ctx.Err() == nil { // the result is needed even if the log is unavailable
		err = s.WatchJob(ctx, id, func(v *pb.JobView) error { view = v; return nil })
	}
	switch {
	case ctx.Err() != nil:
		a.eprintf("detached; job %s continues to install the dependencies\n", id)
		return exitStatus(exitInterrupted)
	case err != nil:
		return s.diagnoseError(err)
	case view.GetJob().GetState() != pb.JobState_JOB_STATE_SUCCEEDED:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the dependencies could not be installed: job %s: %s", id, view.GetJob().GetReason()).
			Hint("correct the error in the output above, and submit the job again")
	}
	return nil
}

// printBuildLogs copies the logs of the jobs that build a job's environments to standard error.
func (a *app) printBuildLogs(ctx context.Context, s *session, spec *pb.JobSpec, req *pb.ReadLogsRequest) {
	to := *a
	to.out, to.outTTY = a.errOut, a.errTTY
	for _, id := range jobspec.EnvironmentBuilds(spec) {
		// The job's own log matters more, and the build's log may have been deleted.
		_, _ = to.printJobLogs(ctx, s, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: req.Follow, TailLines: req.TailLines, SinceMs: req.SinceMs}, false, false, false)
	}
}
