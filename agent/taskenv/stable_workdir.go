package taskenv

import (
	"path/filepath"
	"slices"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file decides which tasks get a working directory and inputs whose paths are the same in every attempt.
// See "Stable paths" in DESIGN.md.

// ProbeWorkdirMount returns the value for Site.CanMountWorkdir. shortLinkDir is the result of
// MakeShortLinkDir, which has verified that no other user can replace the mount point.
func ProbeWorkdirMount(shortLinkDir string) bool {
	return shortLinkDir == filepath.Dir(exec.StableTaskDir) && exec.CanMountStableWorkdir()
}

// StableWorkdir returns the fixed path under which the task has or will have its private directory,
// or "" if the task has no such path. The path is the task's working directory, unless a container
// starts in the working directory of its image.
func (s Site) StableWorkdir(a *pb.Assignment) string {
	// The restored files of a shell can contain absolute paths, as a virtual environment does.
	restoresFiles := a.GetJobSubmittedMs() != 0 && taskconventions.IsInteractive(a.GetRole().GetCommand(), a.GetRole().GetPorts())
	if !a.GetAttempt().GetCheckpointTrees() && !restoresFiles || a.GetRole().GetWorkdir() != "" {
		return ""
	}
	// Running processes keep their mounts, even if another agent or task started the processes.
	stable, started := exec.StartedWithStableWorkdir(s.TaskDir(a.GetTask().GetId()))
	if !started {
		stable = s.CanMountWorkdir || RunsInContainer(a)
	}
	if !stable {
		return ""
	}
	return exec.StableWorkdir
}

// HasStableCheckpointPath reports whether the task's checkpoint directory has the same absolute path
// in every attempt and on every node, even after symbolic links are resolved. With in-memory
// checkpoints, a directory below StableWorkdir is a link to a path that differs for each task.
func (s Site) HasStableCheckpointPath(a *pb.Assignment) bool {
	checkpoint := a.GetCheckpoint()
	switch {
	case checkpoint.GetPath() == "":
		return false
	case a.GetRole().GetWorkdir() != "", containerCheckpointPath(a) != "":
		return true
	case checkpoint.GetMemoryEveryMs() > 0 && filepath.Clean(checkpoint.GetPath()) != ".":
		return false
	}
	return s.StableWorkdir(a) != ""
}

// configureStableWorkdir requests the stable working directory in spec, if the task gets one. For
// an image with its own working directory, PWD is set once the image is known.
func (s Site) configureStableWorkdir(a *pb.Assignment, spec *exec.Spec) {
	stable := s.StableWorkdir(a)
	if stable == "" {
		return
	}
	spec.HasStableWorkdir = true
	if !spec.SeesOnlyMounts() && processsetup.Getenv(spec.Env, "PWD") == "" {
		spec.Env = append(spec.Env, "PWD="+stable)
	}
	// A file can be renamed from TMPDIR into the working directory only within one mount.
	if i := slices.Index(spec.Env, "TMPDIR="+exec.TempDir(spec.ShortDir)); i >= 0 && spec.Image == "" {
		spec.Env[i] = "TMPDIR=" + exec.TempDir(exec.StableTaskDir)
	}
}

// ConfigureInputs sets up a task's access to the inputs in dir, which is the directory "inputs" of the task directory.
// Code and environments move out of dir, so a task that has no other input needs no mount.
func (s Site) ConfigureInputs(a *pb.Assignment, dir string, spec *exec.Spec) {
	isData := func(in *pb.AssignedInput) bool { return in.GetUse() == pb.InputUse_INPUT_USE_UNSPECIFIED }
	spec.InputsDir = dir
	spec.OwnedPaths = append(spec.OwnedPaths, dir)
	spec.HasStableInputs = (s.CanMountWorkdir || RunsInContainer(a)) && slices.ContainsFunc(a.GetInputs(), isData)
	if spec.HasStableInputs {
		dir = exec.StableInputsDir
	}
	spec.Env = append(spec.Env, taskconventions.EnvInputs+"="+dir)
}
