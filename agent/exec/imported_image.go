package exec

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"llmos/agent/exec/container"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/starterror"
	"llmos/proto/taskconventions"
)

// This file applies the configuration of an imported image to a spec, as Docker would. It runs in the agent.

// ImageConfig has the Dockerfile instructions that apply to a task.
type ImageConfig struct {
	Digest     string   `json:"digest"` // of the image's manifest
	Env        []string `json:"env"`
	Entrypoint []string `json:"entrypoint"`
	Cmd        []string `json:"cmd"`
	User       string   `json:"user"`
	WorkingDir string   `json:"working_dir"`
}

// ImportedImage describes an image that a task runs in the sandbox.
type ImportedImage struct {
	Root    string             `json:"root"` // the node's unpacked copy, which no task changes
	Workdir string             `json:"workdir"`
	GPUs    container.CDIEdits `json:"gpus,omitzero"`

	// The shim sets these for the container of a step.
	Layers     string `json:"-"` // replaces ImageLayersDir
	IsReadOnly bool   `json:"-"`
}

// ImageLayersDir returns the directory for the overlay on the image of the task in dir.
func ImageLayersDir(dir string) string { return filepath.Join(dir, "image") }

// UseImage completes the spec of the task in dir with the image that is unpacked at root. It must follow every other change
// of the command and the environment.
func (spec *Spec) UseImage(dir, root string, config ImageConfig) error {
	if len(spec.Command) == 0 {
		spec.Command = slices.Concat(config.Entrypoint, config.Cmd)
	} else if spec.UseEntrypoint {
		spec.Command = slices.Concat(config.Entrypoint, spec.Command)
	}
	if len(spec.Command) == 0 {
		return fmt.Errorf("the task has no command, and image %s has no default command", spec.Image)
	}
	gpus, missing := container.FindCDIEdits(container.CDIDirs, spec.Devices, spec.DeviceIDs)
	if missing != "" {
		const message = "node %s has no CDI specification for device %s " +
			"(on the node, run: nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml)"
		return starterror.Wrap(starterror.Node, false, fmt.Errorf(message, spec.NodeName, missing))
	}
	workdir := filepath.Join("/", spec.containerWorkdir(dir, config.WorkingDir))
	spec.Imported = &ImportedImage{Root: root, Workdir: workdir, GPUs: gpus}
	own := spec.containerEnv(config.Env, workdir)
	home, err := spec.chooseImageUser(root, config.User)
	if err != nil {
		return err
	}
	if spec.User == "" && !container.IsRootUser(config.User) {
		own = spec.withoutPrivateHome(dir, own)
	}
	host, _ := os.Hostname()
	defaults := []string{"PATH=" + taskconventions.DefaultPath, "HOSTNAME=" + host, "HOME=" + home}
	spec.Env = lastValues(slices.Concat(defaults, config.Env, own, []string{container.NoGPUEnv}, gpus.Env))
	return nil
}

// chooseImageUser sets spec.Account, and returns the user's home directory in the image. A user of the job or the agent
// overrides the image's, and the node's account of that name overrides the image's.
func (spec *Spec) chooseImageUser(root, imageUser string) (home string, err error) {
	spec.Account = processsetup.ResolveAccount(spec.User, spec.NodeName)
	if spec.Account != nil && spec.Account.Error == "" {
		return "/", nil
	}
	name := cmp.Or(spec.User, imageUser)
	found, err := user.GetExecUser(name, nil, readInImage(root, "/etc/passwd"), readInImage(root, "/etc/group"))
	if err != nil && name == "root" { // an image without /etc/passwd
		return "/", nil
	}
	if err != nil {
		return "", fmt.Errorf("user %q exists neither on node %s nor in image %s", name, spec.NodeName, spec.Image)
	}
	spec.Account = &processsetup.Account{UID: uint32(found.Uid), GID: uint32(found.Gid), Groups: []uint32{uint32(found.Gid)}}
	for _, group := range found.Sgids {
		if group != found.Gid {
			spec.Account.Groups = append(spec.Account.Groups, uint32(group))
		}
	}
	return homeInImage(root, found.Uid), nil
}

// homeInImage uses the first account with the user ID, as Docker does, even if the user has the name of a later account.
func homeInImage(root string, uid int) string {
	accounts, _ := user.ParsePasswdFilter(readInImage(root, "/etc/passwd"), func(u user.User) bool { return u.Uid == uid })
	if len(accounts) == 0 {
		return "/"
	}
	return accounts[0].Home
}

// readInImage returns the start of a file of an image. The result is empty if the file cannot be read.
func readInImage(root, name string) io.Reader {
	const maxBytes = 4 << 20
	dir, err := os.Open(root)
	if err != nil {
		return &bytes.Reader{}
	}
	defer dir.Close()
	fd, err := unix.Openat2(int(dir.Fd()), name, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return &bytes.Reader{}
	}
	file := os.NewFile(uintptr(fd), name)
	defer file.Close()
	data, _ := io.ReadAll(io.LimitReader(file, maxBytes))
	return bytes.NewReader(data)
}

// lastValues returns env with only the last value of each variable.
func lastValues(env []string) (result []string) {
	positions := map[string]int{}
	for _, entry := range env {
		name, _, hasValue := strings.Cut(entry, "=")
		if at, isKnown := positions[name]; isKnown && hasValue {
			result[at] = entry
		} else if hasValue {
			positions[name] = len(result)
			result = append(result, entry)
		}
	}
	return result
}
