package submit

import (
	"context"
	"slices"
	"strconv"
	"time"

	"llmos/cmd/llmos/project"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file records the git state of a job's code in the job's labels.

// sharedGitTimeout limits how long git delays a submission on a slow network file system.
const sharedGitTimeout = 2 * time.Second

// gitState is the result of [project.GitState].
type gitState struct {
	commit string
	dirty  bool
}

// setGitLabels does nothing if commit is empty.
func setGitLabels(spec *pb.JobSpec, commit string, dirty bool) {
	if commit == "" {
		return
	}
	if spec.Labels == nil {
		spec.Labels = map[string]string{}
	}
	spec.Labels[taskconventions.GitCommitLabel] = commit
	spec.Labels[taskconventions.GitDirtyLabel] = strconv.FormatBool(dirty)
}

// labelSharedWorkdir records the git state of a role that runs in the user's own directory. Services
// and cron jobs get no labels, because they start tasks long after the directory has changed.
func (p *Preparer) labelSharedWorkdir(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec) {
	dir := p.Sources.Projects[role].Dir
	isShared := dir != "" && role.Workdir != "" // an upload clears the working directory
	if !isShared || p.DryRun || p.Cluster.InTask || spec.Kind == pb.JobKind_JOB_KIND_SERVICE || spec.Cron != nil {
		return
	}
	state, known := p.sharedGitStates[dir]
	if !known {
		ctx, cancel := context.WithTimeout(ctx, sharedGitTimeout)
		defer cancel()
		state.commit, state.dirty = project.GitState(ctx, dir)
		p.sharedGitStates[dir] = state
	}
	setGitLabels(spec, state.commit, state.dirty)
}

// RemoveSharedGitLabels removes the git labels from the spec of an earlier job, unless that job has
// uploaded code. A rerun in a shared directory uses the current files, not the earlier commit.
func RemoveSharedGitLabels(spec *pb.JobSpec) {
	for _, role := range spec.Roles {
		if slices.ContainsFunc(role.Inputs, func(in *pb.InputSpec) bool { return in.Use == pb.InputUse_INPUT_USE_CODE }) {
			return
		}
	}
	RemoveGitLabels(spec)
}

// RemoveGitLabels removes the labels that describe the commit of a job's code.
func RemoveGitLabels(spec *pb.JobSpec) {
	delete(spec.Labels, taskconventions.GitCommitLabel)
	delete(spec.Labels, taskconventions.GitDirtyLabel)
}
