package taskenv

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"llmos/agent/exec"
	"llmos/agent/tasknet"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file gives NCCL the values that differ between the hosts of a job, in a file that no launcher copies.
// See "Transports between sandboxes" in DESIGN.md.

// readUserConf returns the text of the NCCL configuration file at path, or of ~/.nccl.conf if path is empty.
// It reads the file as the task's user, and returns "" if that fails.
func (s Site) readUserConf(a *pb.Assignment, path string) string {
	if path == "" {
		u, err := lookupUser(s.effectiveUserName(a))
		if err != nil {
			return ""
		}
		path = filepath.Join(u.HomeDir, ".nccl.conf")
	}
	access, err := s.FileAccess(a)
	if err != nil || !filepath.IsAbs(path) {
		return ""
	}
	root, err := access.Root()
	if err != nil {
		return ""
	}
	defer root.Close()
	f, err := root.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return ""
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	text, _ := io.ReadAll(io.LimitReader(f, tasknet.MaxConfBytes))
	return string(text)
}

// needsNCCLConf reports whether a task gets a configuration file from llmos. A job's own file stays in
// place. So does the node's file in a container, where llmos cannot read it.
func needsNCCLConf(a *pb.Assignment, n taskNetwork, localWorld int) bool {
	_, hasJobFile := a.GetRole().GetEnv()[taskconventions.EnvNCCLConfFile]
	hasUnreadFile := RunsInContainer(a) && n.host.Flags[taskconventions.EnvNCCLConfFile] != ""
	return usesGPUs(a) && spansHosts(a, localWorld) && !hasJobFile && !hasUnreadFile
}

// hasStableNCCLConf reports whether the task finds its file at exec.StableNCCLConf. That path needs a mount
// namespace, which a task that runs as root gets only for its working directory, or because Ray's programs copy the path.
func (s Site) hasStableNCCLConf(a *pb.Assignment) bool {
	isSandboxed := s.HiddenDir != "" && !s.runsAsRoot(a)
	return RunsInContainer(a) || s.StableWorkdir(a) != "" || s.CanMountWorkdir && (isSandboxed || usesRay(a))
}

// ncclConfPath returns the value of NCCL_CONF_FILE.
func (s Site) ncclConfPath(a *pb.Assignment) string {
	if s.hasStableNCCLConf(a) {
		return exec.StableNCCLConf
	}
	return exec.NCCLConf(s.TaskDir(a.GetTask().GetId()))
}

// writeNCCLConf writes the task's file, if it needs one. NCCL reads that file instead of the user's own, so
// the file ends with the user's settings.
func (s Site) writeNCCLConf(a *pb.Assignment, n taskNetwork, localWorld int, spec *exec.Spec) error {
	if !needsNCCLConf(a, n, localWorld) {
		return nil
	}
	text := fmt.Sprintf("%s=%s\n%s", taskconventions.EnvNCCLHostID, s.ncclHostID(a, n), n.userConf)
	path := exec.NCCLConf(s.TaskDir(a.GetTask().GetId()))
	err := os.RemoveAll(path) // only root can overwrite a read-only file
	if err == nil {
		err = os.WriteFile(path, []byte(text), 0o400)
	}
	if err != nil {
		return fmt.Errorf("write the task's NCCL configuration: %w", err)
	}
	spec.OwnedPaths = append(spec.OwnedPaths, path)
	spec.HasStableNCCLConf = s.hasStableNCCLConf(a)
	return nil
}
