package submit

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/shellword"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
)

// This file gives a job its Python dependencies. A separate job builds the environment and stores it as
// an artifact, so the build holds no GPUs and moves to another node if its node fails. "Cache lookup" in
// agent/envbuild/DESIGN.md explains the names.

const (
	// maxBuildSubmissions limits the attempts to join, await or start a build that others start and finish
	// at the same time.
	maxBuildSubmissions = 5
	// maxOutdatedEnvironments is the number of outdated environments after which the next name depends on
	// the whole project.
	maxOutdatedEnvironments = 4
	// nameDigits is the number of a key's digits in the name of an artifact.
	nameDigits = 12
)

// errOtherVariables means that a running build has the request's files, but other variables.
var errOtherVariables = errors.New("the running build has other environment variables")

// environmentRequest describes the environment that one role needs.
type environmentRequest struct {
	spec         *pb.JobSpec
	role         *pb.RoleSpec
	nodes        *pb.InspectWorkdirResponse
	project      *localProject
	setup        string
	env          map[string]string // the variables of the build job
	options      envspec.Options   // Versions is set on first use
	earlierBuild *pb.Job           // an unfinished build with the same files and other variables, or nil
}

func (r *environmentRequest) queue() string { return cmp.Or(r.spec.Queue, jobinput.DefaultQueueName) }

func (r *environmentRequest) hasDependencies() bool {
	return r.project.Requirements != "" || r.setup != ""
}

// attachEnvironment adds the environment of a project to a role's inputs. It starts a build if the
// environment does not exist.
func (p *Preparer) attachEnvironment(ctx context.Context, r *environmentRequest) error {
	source := cmp.Or(r.project.DescribeRequirements(), "the setup script")
	if len(r.options.Selection) > 0 {
		source += " with " + strings.Join(r.options.Selection, " ")
	}
	if err := p.attachWorkspace(ctx, r.spec, r.role, r.project); err != nil {
		return err
	}
	if p.DryRun {
		p.Notify("llmos would install the dependencies from %s, unless that environment is cached", source)
		p.Notify("the environment would use %s", r.project.DescribePython(r.nodes.GetPlatform()))
		return nil
	}
	r.setVariables(ctx)
	if err := p.addSecretVersions(ctx, r); err != nil {
		return err
	}
	in := &pb.InputSpec{Path: taskconventions.EnvironmentDir, Use: pb.InputUse_INPUT_USE_ENVIRONMENT}
	var build string
	var err error
	if in.Artifact, build, err = p.findOrStartBuild(ctx, r); err != nil {
		return err
	}
	if r.role.Inputs = append(r.role.Inputs, in); build == "" {
		return nil
	}
	p.Notify("installing the dependencies from %s in job %s", source, build)
	if !p.waitsForBuild(r) {
		if !slices.ContainsFunc(r.spec.After, func(d *pb.Dependency) bool { return d.Job == build }) {
			r.spec.After = append(r.spec.After, &pb.Dependency{Job: build})
		}
		return nil
	}
	if job, err := p.Terminal.FollowBuild(ctx, build); err != nil {
		return err
	} else if job.GetState() != pb.JobState_JOB_STATE_SUCCEEDED {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the dependencies could not be installed: job %s: %s", build, job.GetReason()).
			Hint("correct the error in the output above, and submit the job again")
	}
	found, err := p.findEnvironment(ctx, r, in.Artifact.Name)
	if err != nil {
		return err
	}
	if found.GetArtifact() == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "job %s did not store the environment", build).Hint("for details, run: llmos why %s", build)
	}
	if slices.ContainsFunc(found.BuildInputs, r.hasOtherVariables) || len(r.toolConflicts(found.BuildInputs)) > 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "a build with other environment variables has replaced the result of job %s", build).
			Hint("submit the job again")
	}
	in.Artifact = found.Artifact
	return nil
}

// waitsForBuild reports whether the CLI submits the job only after the build. Only a batch job can wait for
// the output of another job.
func (p *Preparer) waitsForBuild(r *environmentRequest) bool {
	return p.WaitForBuilds || r.spec.Cron != nil || r.spec.Kind == pb.JobKind_JOB_KIND_SERVICE
}

// hasOtherVariables reports whether a recorded input names a variable that has another value in the request.
func (r *environmentRequest) hasOtherVariables(in *pb.BuildInput) bool {
	digest, isNamed := envspec.MeasureNamedVariables(r.options, in.Name)
	return isNamed && digest != hex.EncodeToString(in.Digest)
}

// toolConflicts returns the variables that had another value when a tool ran in the recorded build.
func (r *environmentRequest) toolConflicts(recorded []*pb.BuildInput) []string {
	return envspec.ParseToolVariables(inputNames(recorded)).Conflicts(r.options.Variables, r.env[envspec.IgnoredVariablesEnv])
}

func inputNames(recorded []*pb.BuildInput) (names []string) {
	for _, in := range recorded {
		names = append(names, in.Name)
	}
	return names
}

// setVariables selects the environment variables of the build.
func (r *environmentRequest) setVariables(ctx context.Context) {
	r.env, r.options.Variables = map[string]string{}, map[string]string{}
	r.options.MeasuresNamedVariables = true
	r.options.Owner = envspec.Digest(r.nodes.GetCaller(), r.queue(), r.nodes.GetPlatform(), r.role.User)
	maps.Copy(r.env, r.project.VersionVariables(ctx))
	maps.Copy(r.env, r.role.Env)
	// These variables can refer to ports, inputs and devices that the build does not have.
	maps.DeleteFunc(r.env, func(name, value string) bool { return name != "PATH" && strings.Contains(value, "${") })
	for name, value := range r.env {
		r.options.Variables[name] = envspec.Digest(value)
	}
}

// firstKey returns a digest of everything that is known to affect the build before it runs.
func (r *environmentRequest) firstKey() (string, error) {
	variables := envspec.VariablesIn([]byte(r.setup), r.options.Variables)
	for name, digest := range r.options.Variables {
		if envspec.IsBuildVariable(name) {
			variables[name] = digest
		}
	}
	for _, use := range r.role.Secrets {
		if envspec.IsCompilerVariable(use.Name) {
			variables[use.Name] = r.options.Variables[use.Name]
		} else if envspec.IsBuildVariable(use.Name) { // a new password for an index changes no package
			variables[use.Name] = use.Secret
		}
	}
	files, err := r.project.Key()
	// The user is part of the key, so that each user's builds have their own names.
	return envspec.Digest(r.nodes.GetCaller(), r.queue(), r.nodes.GetPlatform(), r.role.User, r.setup, r.options.Selection, variables, files), err
}

// measure returns the project's digests for the named inputs.
func (r *environmentRequest) measure(ctx context.Context, names []string) (envspec.Inputs, error) {
	if r.options.Versions == nil && slices.Contains(names, envspec.GitTagsInput) {
		r.options.Versions = r.project.Versions(ctx)
	}
	return envspec.Measure(r.project.Tree(), r.options, names)
}

// checkInputs compares the recorded inputs of the environment with the given key to the project. It returns
// "" if the environment is valid, and otherwise the key to try next and the names of the changed inputs.
// outdated counts the environments that were rejected before.
func (r *environmentRequest) checkInputs(ctx context.Context, key string, recorded []*pb.BuildInput, outdated int) (next string, changed []string, err error) {
	names := inputNames(recorded)
	if len(recorded) == 0 && outdated == 0 { // a stored environment can lack the record of its inputs
		names = r.project.GuessedInputs()
	}
	current, err := r.measure(ctx, names)
	for _, in := range recorded {
		if current[in.Name] != hex.EncodeToString(in.Digest) {
			changed = append(changed, in.Name)
		}
	}
	hasConflicts := len(r.toolConflicts(recorded)) > 0
	isValid := len(names) == 0 || len(recorded) > 0 && len(changed) == 0 && !hasConflicts
	if err != nil || isValid || outdated >= maxOutdatedEnvironments {
		return "", nil, err
	}
	if hasConflicts {
		relevant := envspec.NewToolVariables(r.options.Variables).Without(r.env[envspec.IgnoredVariablesEnv])
		key = envspec.Digest(key, map[string]string(relevant))
	}
	if outdated+1 == maxOutdatedEnvironments {
		current, err = r.measure(ctx, []string{envspec.TreeInput + ".", envspec.GitTagsInput})
		key = envspec.Digest(key, r.options.Variables, fmt.Sprint(r.options.RunsUV))
	}
	return envspec.Digest(key, current), changed, err
}

// findEnvironment returns the caller's environment with the given name, or else the caller's unfinished build.
func (p *Preparer) findEnvironment(ctx context.Context, r *environmentRequest, name string) (*pb.ResolveInputResponse, error) {
	req := &pb.ResolveInputRequest{Queue: r.queue(), Artifact: &pb.ArtifactRef{Name: name}, Use: pb.InputUse_INPUT_USE_ENVIRONMENT, UnixUser: r.role.User}
	return p.InputResolver().ResolveName(ctx, req)
}

// findOrStartBuild returns a valid environment. If none exists, ref has only a name, and build is the ID of
// the job that builds the environment.
func (p *Preparer) findOrStartBuild(ctx context.Context, r *environmentRequest) (ref *pb.ArtifactRef, build string, err error) {
	key, err := r.firstKey()
	var changed, conflicts []string
	for attempt, outdated := 1, 0; err == nil; {
		ref = &pb.ArtifactRef{Name: r.queue() + "/env-" + key[:nameDigits]}
		var found *pb.ResolveInputResponse
		if found, err = p.findEnvironment(ctx, r, ref.Name); err != nil {
			break
		}
		if found.GetArtifact() != nil {
			if key, changed, err = r.checkInputs(ctx, key, found.BuildInputs, outdated); key == "" {
				return found.Artifact, "", err
			}
			conflicts = r.toolConflicts(found.BuildInputs)
			outdated++
			continue
		}
		isLast := attempt == maxBuildSubmissions
		build, err = p.joinOrStartBuild(ctx, r, ref.Name, found.GetJobId(), isLast)
		if errors.Is(err, errOtherVariables) {
			key, err = envspec.Digest(key, r.options.Variables), nil
			continue
		}
		if build != "" && len(changed) > 0 {
			p.Notify("a cached environment does not match: %s", describeChangedInputs(changed))
		} else if build != "" && len(conflicts) > 0 {
			p.Notify("a cached environment does not match: %s", describeToolConflicts(conflicts))
		}
		if build != "" || isLast {
			break
		}
		if attempt++; fault.Kind(err) == pb.ErrorKind_ERROR_KIND_CONFLICT {
			err = nil
		}
	}
	return ref, build, err
}

func describeToolConflicts(names []string) string {
	const maxShown = 10
	return fmt.Sprintf("a build tool ran with another value of %s; if no tool reads a variable, exempt it, as in: -e %s=%s",
		humanize.TruncatedList(names, maxShown), envspec.IgnoredVariablesEnv, names[0])
}

func describeChangedInputs(names []string) string {
	const maxShown = 3
	var parts []string
	for _, name := range names {
		parts = append(parts, envspec.DescribeInput(name))
	}
	return "it was built with another version of " + humanize.TruncatedList(slices.Compact(parts), maxShown)
}

// joinOrStartBuild returns the ID of a job that builds the artifact from this project. running is the
// caller's unfinished build of the artifact, or "". If the request cannot join that build,
// joinOrStartBuild waits for the build and returns "". With isLast, it always
// starts a build instead. A detached submission gets errOtherVariables if only variables differ.
func (p *Preparer) joinOrStartBuild(ctx context.Context, r *environmentRequest, artifact, running string, isLast bool) (string, error) {
	build, err := p.newBuildSpec(ctx, r, artifact)
	if err != nil {
		return "", err
	}
	callCtx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	if running != "" && !isLast {
		view, err := p.Cluster.GetJob(callCtx, &pb.GetJobRequest{JobId: running})
		if err != nil {
			return "", err
		}
		if roles := view.GetJob().GetSpec().GetRoles(); len(roles) == 1 && hasSameFiles(roles[0], build.Roles[0]) {
			if r.hasSameVariables(roles[0]) {
				return running, nil
			}
			if !p.WaitsForJobs && !p.waitsForBuild(r) && r.earlierBuild == nil {
				r.earlierBuild = view.Job
				return "", errOtherVariables
			}
		}
		p.Notify("waiting for job %s, which is building the environment for an earlier version of the project or for other variables", running)
		_, err = p.Terminal.FollowBuild(ctx, running)
		return "", err
	}
	if isLast { // another job has the name
		build.Name += "-" + strings.ToLower(rand.Text()[:6])
	}
	resp, err := p.Cluster.SubmitJob(callCtx, &pb.SubmitJobRequest{RequestId: p.Cluster.NewRequestID(), Spec: build})
	return resp.GetJobId(), err
}

// hasSameFiles reports whether two builds have the same project files.
func hasSameFiles(running, own *pb.RoleSpec) bool {
	return slices.EqualFunc(withoutWheels(running.Inputs), withoutWheels(own.Inputs), func(a, b *pb.InputSpec) bool {
		return bytes.Equal(a.GetArtifact().GetManifestSha256(), b.GetArtifact().GetManifestSha256())
	})
}

// hasSameVariables reports whether a running build has the request's variables and secrets. Only the
// finished build shows whether a difference matters.
func (r *environmentRequest) hasSameVariables(running *pb.RoleSpec) bool {
	var options envspec.Options
	if json.Unmarshal([]byte(running.Env[envspec.OptionsEnv]), &options) != nil {
		return false
	}
	return maps.Equal(options.Variables, r.options.Variables)
}

// newBuildSpec uploads the project, and returns the job that builds its environment. The job has the role's
// user, variables and secrets, so that it can reach private package indexes.
func (p *Preparer) newBuildSpec(ctx context.Context, r *environmentRequest, artifact string) (*pb.JobSpec, error) {
	if r.options.Versions == nil {
		r.options.Versions = r.project.Versions(ctx)
	}
	options, err := json.Marshal(r.options)
	if err != nil {
		return nil, err
	}
	script := `exec "$LLMOS_PROGRAM" build-env ` + shellword.SingleQuote(r.project.Requirements) + " " + shellword.SingleQuote(r.setup)
	role := &pb.RoleSpec{Name: jobspec.DefaultRoleName, Count: 1, User: r.role.User, Secrets: r.role.Secrets, Env: maps.Clone(r.env), Command: []string{"/bin/sh", "-c", script},
		Outputs: []*pb.OutputSpec{{Artifact: artifact, Path: taskconventions.EnvironmentDir, KeepMs: taskconventions.SnapshotRetention.Milliseconds()}}}
	role.Env[envspec.OptionsEnv] = string(options)
	p.attachWheels(ctx, r, role)
	build := &pb.JobSpec{Name: jobspec.BuildJobName(artifact), Kind: pb.JobKind_JOB_KIND_BATCH, Queue: r.spec.Queue, Priority: r.spec.Priority, Reservation: r.spec.Reservation,
		LostAfterMs: r.spec.LostAfterMs, Framework: pb.Framework_FRAMEWORK_NONE, Placement: &pb.PlacementSpec{Where: r.spec.GetPlacement().GetWhere()}, Roles: []*pb.RoleSpec{role}}
	if r.earlierBuild != nil {
		build.After = []*pb.Dependency{{Job: r.earlierBuild.Id}}
	}
	jobspec.AddNodeCondition(build, taskconventions.PlatformLabel, r.nodes.GetPlatform())
	if r.project.Code == nil {
		return build, nil
	}
	if err := p.attachCode(ctx, build, role, r.project); err != nil {
		return nil, err
	}
	return build, p.attachWorkspace(ctx, build, role, r.project)
}
