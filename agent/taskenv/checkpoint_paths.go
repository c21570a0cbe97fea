package taskenv

import (
	"cmp"
	"path"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// ExpandCheckpointPath returns the assignment with the variables in its checkpoint path replaced.
// A spare gets the path of its gang.
func ExpandCheckpointPath(a *pb.Assignment) *pb.Assignment {
	if len(taskconventions.EnvReferences(a.GetCheckpoint().GetPath())) == 0 {
		return a
	}
	jobID := cmp.Or(a.SpareOf, a.GetTask().GetJobId())
	variables := taskconventions.NewRunVariables(jobID, a.ArrayCount > 0, a.ArrayIndex, a.Parameters)
	a = proto.CloneOf(a)
	a.Checkpoint.Path = variables.Expand(a.Checkpoint.Path)
	return a
}

// UsesPrivateCheckpointDir reports whether the task saves checkpoints to a directory that the agent
// creates for it. That is the case if the job uses checkpoints and specifies either no path or a
// path inside its container.
func UsesPrivateCheckpointDir(a *pb.Assignment) bool {
	return a.GetCheckpoint() != nil && (a.GetCheckpoint().GetPath() == "" || containerCheckpointPath(a) != "")
}

// containerCheckpointPath returns the absolute path at which the private checkpoint directory is
// also mounted in the container, or "" if there is none. Scripts often hard-code a path in their
// image.
func containerCheckpointPath(a *pb.Assignment) string {
	at, workdir := a.GetCheckpoint().GetPath(), a.GetRole().GetWorkdir()
	switch {
	case !RunsInContainer(a) || at == "":
		return ""
	case path.IsAbs(at):
		return path.Clean(at)
	case workdir != "":
		return path.Join(workdir, at)
	}
	return ""
}

// CheckpointHostPath converts a checkpoint path as the task sees it to a host path.
func (s Site) CheckpointHostPath(a *pb.Assignment, name string) string {
	dir, at := s.TaskDir(a.GetTask().GetId()), containerCheckpointPath(a)
	if s.StableWorkdir(a) != "" && path.IsAbs(name) {
		// The container's checkpoint path is mounted last, so it takes precedence.
		if clean := path.Clean(name); isBelow(exec.StableWorkdir, clean) && !isBelow(at, clean) {
			return exec.StablePathToHost(dir, clean)
		}
	}
	if at == "" {
		return name
	}
	seen := name
	if !path.IsAbs(seen) {
		workdir := a.GetRole().GetWorkdir()
		if workdir == "" {
			workdir = path.Dir(at) // best guess for the image's working directory
		}
		seen = path.Join(workdir, name)
	}
	if rel, err := RelPathWithin(at, seen); err == nil {
		return filepath.Join(exec.DefaultCheckpointDir(dir), filepath.FromSlash(rel))
	}
	return name
}
