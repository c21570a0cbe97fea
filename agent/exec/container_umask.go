package exec

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/agent/exec/processsetup"
	"llmos/proto/taskconventions"
)

// The API of Docker has no setting for the umask. A container with another umask than the default
// therefore starts each command through the static shim binary, which sets the umask and replaces itself.

const (
	umaskFlag      = "umask"
	umaskShimFile  = "umask-shim" // in the task's directory
	umaskMountPath = "/.llmos-umask"
)

// passUmask changes c so that the container's command gets the task's umask.
func (t *containerTask) passUmask(c *docker.ContainerConfig, image docker.Image) error {
	if mask, _ := taskconventions.ParseUmask(t.shim.spec.Umask); mask == taskconventions.DefaultUmask {
		return nil
	}
	shim, err := os.Executable()
	if err != nil {
		return err
	}
	if loader, _ := processsetup.ELFInterpreter(shim); loader != "" { // the image can lack the loader
		t.shim.logNotice("the container has the umask 022, because this llmos binary was built without make")
		return nil
	}
	// The link outlives an upgrade of the agent. The runtime needs the source of a mount to copy results.
	link := filepath.Join(t.shim.dir, umaskShimFile)
	if err := os.Link(shim, link); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	c.HostConfig.Mounts = append(c.HostConfig.Mounts, docker.BindMount(link, umaskMountPath, true))
	command := c.Cmd
	if len(command) == 0 {
		command = image.Config.Cmd
	}
	if c.Entrypoint == nil {
		command = slices.Concat(image.Config.Entrypoint, command)
	}
	t.commandPrefix = []string{umaskMountPath, "shim", "--" + umaskFlag, t.shim.spec.Umask, "--"}
	c.Entrypoint = []string{""}
	c.Cmd = slices.Concat(t.commandPrefix, command)
	return nil
}

// execWithUmask runs in a container. It returns an exit code only if the command cannot start.
func execWithUmask(umask string, command []string) int {
	if len(command) == 0 {
		return ExitCannotStart
	}
	mask, _ := taskconventions.ParseUmask(umask)
	unix.Umask(mask)
	path, err := osexec.LookPath(command[0])
	if err == nil || errors.Is(err, osexec.ErrDot) {
		err = unix.Exec(path, command, os.Environ())
	}
	fmt.Fprintf(os.Stderr, "llmos: cannot run %q in the container: %v\n", command[0], err)
	if errors.Is(err, osexec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return exitNotFound
	}
	return exitNotExecutable
}
