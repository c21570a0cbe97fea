package taskapi

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"llmos/agent/codecopy"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// handleGetWorkdir describes the task's private directory. The agent reads only its own index. The CLI
// reads the directory itself, with the rights of the task.
func (t *TaskSocket) handleGetWorkdir() (*pb.TaskWorkdir, error) {
	site := t.api.Site
	dir := site.TaskDir(t.task.GetTask().GetId())
	files, err := codecopy.InstalledFiles(dir)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the list of the task's uploaded files: %w", err)
	}
	w := &pb.TaskWorkdir{Files: files, ResultPaths: t.resultPaths(dir)}
	if stable := site.StableWorkdir(t.task); stable != "" {
		w.Paths = append(w.Paths, stable)
	}
	w.Paths = append(w.Paths, exec.HomeDir(dir))
	if project := taskenv.ProjectInVolume(t.task); project != "" {
		w.Paths = []string{filepath.Join(site.Volume(t.task, 0).Path(), project)}
	}
	if site.Node != nil {
		w.Platform = site.Node().GetTaskPlatform()
	}
	return w, nil
}

// describeCodeChange returns the value of compat.ChangedCodeMetadataKey, or "" if the task has its uploaded code.
// Only the CLI can upload the changes, because the ignore rules and the dependencies require the user's programs.
func (t *TaskSocket) describeCodeChange(ctx context.Context) string {
	isCode := func(in *pb.AssignedInput) bool { return in.GetUse() == pb.InputUse_INPUT_USE_CODE }
	if !slices.ContainsFunc(t.task.GetInputs(), isCode) {
		return ""
	}
	if taskenv.ProjectInVolume(t.task) != "" {
		return "the workspace has its own copy of the files"
	}
	dir := t.api.Site.TaskDir(t.task.GetTask().GetId())
	changed, err := codecopy.FindChange(ctx, dir, t.resultPaths(dir))
	switch {
	case err != nil:
		return fmt.Sprintf("the agent cannot check for changed files: %+.200q", err)
	case changed != "":
		return fmt.Sprintf("%+.200q has changed", changed)
	}
	return ""
}

// resultPaths returns the checkpoint directory and the outputs that are in the private directory.
func (t *TaskSocket) resultPaths(dir string) (names []string) {
	var paths []string
	if taskenv.UsesPrivateCheckpointDir(t.task) {
		paths = append(paths, exec.DefaultCheckpointDir(dir))
	}
	if t.task.GetRole().GetWorkdir() == "" {
		paths = append(paths, t.task.GetCheckpoint().GetPath())
		for _, out := range t.task.GetOutputs() {
			paths = append(paths, out.GetPath())
		}
	}
	for _, path := range paths {
		name, err := taskenv.RelPathWithin(exec.HomeDir(dir), exec.StablePathToHost(dir, filepath.Clean(path)))
		if err == nil && name != "." {
			names = append(names, name)
		}
	}
	return names
}
