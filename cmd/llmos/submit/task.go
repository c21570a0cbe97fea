package submit

import (
	"context"
	"path"
	"path/filepath"
	"slices"

	"llmos/cmd/llmos/project"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
	"llmos/server/jobspec"
)

// This file describes the task in which the CLI runs.

// submittingTask is the task in which the CLI runs. All fields are empty outside a task.
type submittingTask struct {
	dir      *project.TaskDir
	platform string
	job      *pb.Job
	role     *pb.RoleSpec
	err      error // the reason why the other fields are incomplete
}

// currentTask returns the task in which the CLI runs. It queries the agent and the servers once.
func (p *Preparer) currentTask(ctx context.Context) *submittingTask {
	if p.task != nil {
		return p.task
	}
	t := &submittingTask{}
	p.task = t
	if p.Cluster.DescribeWorkdir == nil {
		return t
	}
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	view, err := p.Cluster.GetJob(ctx, &pb.GetJobRequest{JobId: p.getenv("LLMOS_JOB_ID")})
	t.job, t.err = view.GetJob(), err
	for _, role := range t.job.GetSpec().GetRoles() {
		if role.Name == p.getenv("LLMOS_ROLE") {
			t.role = role
		}
	}
	described, err := p.Cluster.DescribeWorkdir(ctx)
	if t.err == nil {
		t.err = err
	}
	t.dir = project.NewTaskDir(described)
	if volumes := t.role.GetVolumes(); t.dir != nil && len(volumes) > 0 {
		t.dir.IsBelowHome = volumes[0].Project != ""
	}
	t.platform = described.GetPlatform()
	return t
}

// nodes describes the nodes for the jobs that the task submits. Those jobs keep the task's platform.
func (t *submittingTask) nodes() *pb.InspectWorkdirResponse {
	return &pb.InspectWorkdirResponse{Platform: t.platform, Caller: t.job.GetUser()}
}

func (t *submittingTask) input(use pb.InputUse) *pb.InputSpec { return jobspec.FindInput(t.role, use) }

func (t *submittingTask) hasWorkspace() bool {
	isWorkspace := func(in *pb.InputSpec) bool { return in.Path == taskconventions.WorkspaceInput }
	return slices.ContainsFunc(t.role.GetInputs(), isWorkspace)
}

// snapshotArtifact returns the artifact for the snapshots of dir. The tasks of all users can have the same
// path, so the name for a private directory depends on the owner and on the task's code instead.
func (t *submittingTask) snapshotArtifact(queue, dir string) (string, pb.ArtifactKind) {
	name, isPrivate := t.dir.Locate(dir)
	if !isPrivate {
		return SnapshotArtifactName(queue, dir), stored.Code
	}
	origin := t.job.GetUser() + " " + t.input(pb.InputUse_INPUT_USE_CODE).GetArtifact().GetName()
	base := snapshotBaseName(origin, path.Join("task", name))
	if t.job.GetLimit().GetOtherAuthor() { // such a task could not read its owner's private artifacts
		return queue + snapshotPrefix + base, stored.Code
	}
	return queue + taskconventions.TaskSnapshotPrefix + base, stored.TaskCode
}

// requestFilter selects the files of dir that distinguish two requests, or returns nil for all files. A
// pipeline writes logs and state between its steps, so only the files of its uploaded code count.
func (t *submittingTask) requestFilter(dir string) func(name string) bool {
	if t.role == nil || taskconventions.IsInteractive(t.role.Command, t.role.Ports) {
		return nil
	}
	return t.dir.InstalledFilter(dir)
}

// PlaceFunction sets the image and the directory of a role that runs a Python function, which a task
// submits from the directory cwd. It returns the directory to upload, or "".
func (p *Preparer) PlaceFunction(ctx context.Context, role *pb.RoleSpec, cwd string) (dir string) {
	const stableWorkdir = "/run/llmos/task/work"
	t := p.currentTask(ctx)
	role.Image = t.role.GetImage()
	role.Workdir = ""
	if _, isPrivate := t.dir.Locate(cwd); !isPrivate {
		return ""
	}
	if filepath.ToSlash(t.dir.Root) == stableWorkdir {
		return t.dir.Root // the function changes to cwd, which has the same path in the new task
	}
	return cwd
}
