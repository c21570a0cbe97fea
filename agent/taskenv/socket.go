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

// A task speaks to the agent by a socket in its directory. That of a container lies in a folder, which is the agent's own, so that
// the container finds the socket which the next run of the agent makes in place of this one's.
const (
	socketBare     = "api.sock"
	socketFolder   = "api"
	socketInFolder = socketFolder + "/sock"
	socketPathMost = 107 // bytes, see unix(7)
)

// Socket gives the path of the task's socket as the agent makes it.
func (s Site) Socket(id string) string {
	if _, err := os.Lstat(filepath.Join(s.Dir(id), socketFolder)); err == nil {
		return filepath.Join(s.Dir(id), socketInFolder)
	}
	return filepath.Join(s.Dir(id), socketBare)
}

// giveSocket tells the task of its socket, where a path to it is short enough. A container is shown the folder by that path.
func (s Site) giveSocket(a *pb.Assignment, spec *exec.Spec) error {
	shown := filepath.Join(spec.Short, socketBare)
	if len(shown) > socketPathMost {
		return nil
	}
	if Contained(a) {
		folder := filepath.Join(s.Dir(a.GetTask().GetId()), socketFolder)
		if err := os.Mkdir(folder, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("make the folder of the task's socket: %w", err)
		}
		shown = filepath.Join(spec.Short, socketInFolder)
		spec.Mounts = append(spec.Mounts, exec.Mount{Source: folder, Target: filepath.Dir(shown), ReadOnly: true})
	}
	spec.Env = append(spec.Env, "LLMOS_API="+shown)
	return nil
}
