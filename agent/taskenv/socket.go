package taskenv

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// A task's API socket is in its task directory. For a container, the socket is in an agent-owned
// subdirectory that is mounted as a whole, so that the container sees the new socket after an agent
// restart.
const (
	socketFileName      = "api.sock"
	socketDirName       = "api"
	containerSocketPath = socketDirName + "/sock"
	maxSocketPathBytes  = 107 // see unix(7)
)

// APISocketPath returns the host path of the task's API socket.
func (s Site) APISocketPath(id string) string {
	if _, err := os.Lstat(filepath.Join(s.TaskDir(id), socketDirName)); err == nil {
		return filepath.Join(s.TaskDir(id), containerSocketPath)
	}
	return filepath.Join(s.TaskDir(id), socketFileName)
}

// configureAPISocket sets LLMOS_API, unless the socket path would be too long. For a container, it
// also mounts the socket's directory at that path.
func (s Site) configureAPISocket(a *pb.Assignment, spec *exec.Spec) error {
	taskPath := filepath.Join(spec.ShortDir, socketFileName)
	if len(taskPath) > maxSocketPathBytes {
		return nil
	}
	if RunsInContainer(a) {
		dirPath := filepath.Join(s.TaskDir(a.GetTask().GetId()), socketDirName)
		if err := os.Mkdir(dirPath, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("cannot create the directory for the task's API socket: %w", err)
		}
		taskPath = filepath.Join(spec.ShortDir, containerSocketPath)
		spec.Mounts = append(spec.Mounts, exec.Mount{Source: dirPath, Target: filepath.Dir(taskPath), ReadOnly: true})
	}
	spec.Env = append(spec.Env, "LLMOS_API="+taskPath)
	return nil
}
