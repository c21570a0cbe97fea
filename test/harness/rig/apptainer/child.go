package apptainer

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// imageEnv is the file that holds the environment variables of an image converted from Docker.
const imageEnv = ".singularity.d/env/10-docker2singularity.sh"

// runChild runs inside the namespaces. It sets up the root file system and execs the program. It
// returns only on failure.
func runChild(text string) error {
	var c invocation
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	if err := unix.Mount(c.Root, c.Root, "", unix.MS_BIND, ""); err != nil {
		return err
	}
	for _, dir := range []string{"/proc", "/sys", "/dev"} {
		c.Mounts = append(c.Mounts, mount{Source: dir, Target: dir})
	}
	for _, m := range c.Mounts {
		if err := m.bind(c.Root); err != nil {
			return fmt.Errorf("while mounting %s at %s: %w", m.Source, m.Target, err)
		}
	}
	if err := unix.MountSetattr(-1, c.Root, 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
		return err
	}
	if err := unix.Chroot(c.Root); err != nil {
		return err
	}
	if err := os.Chdir(c.Pwd); err != nil {
		return fmt.Errorf("failed to set working directory: %w", err)
	}
	if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
		return err
	}
	command := c.Command
	if c.Action == "run" {
		command = append([]string{"/.singularity.d/runscript"}, command...)
	}
	os.Clearenv()
	for _, v := range c.Env {
		name, value, _ := strings.Cut(v, "=")
		_ = os.Setenv(name, value)
	}
	path, err := exec.LookPath(command[0])
	if err != nil {
		return fmt.Errorf("%q: executable file not found in $PATH", command[0])
	}
	return fmt.Errorf("exec %s failed: %w", path, unix.Exec(path, command, c.Env))
}

// bind creates the mount point below root and bind-mounts the host path there.
func (m mount) bind(root string) error {
	info, err := os.Stat(m.Source)
	if err != nil {
		return err
	}
	at := filepath.Join(root, m.Target)
	if _, there := os.Stat(at); there == nil {
		err = nil // the target may be a host path under an earlier mount, so leave it untouched
	} else if info.IsDir() {
		err = os.MkdirAll(at, 0o755)
	} else if err = os.MkdirAll(filepath.Dir(at), 0o755); err == nil {
		err = os.WriteFile(at, nil, 0o644)
	}
	if err != nil {
		return err
	}
	if err := unix.Mount(m.Source, at, "", unix.MS_BIND|unix.MS_REC, ""); err != nil || !m.ReadOnly {
		return err
	}
	return unix.MountSetattr(-1, at, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
}

// environment returns the program's environment. Variables with the APPTAINERENV_ prefix override
// the image's variables, which in turn override unprefixed variables.
func (i invocation) environment(given []string) ([]string, error) {
	env := map[string]string{"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	for _, v := range given {
		name, value, _ := strings.Cut(v, "=")
		if !strings.HasPrefix(name, "APPTAINER") && !slices.Contains([]string{"HOME", "PATH", "LD_LIBRARY_PATH"}, name) {
			env[name] = value
		}
	}
	file, err := os.Open(filepath.Join(i.Root, imageEnv))
	if err == nil {
		defer file.Close()
		for lines := bufio.NewScanner(file); lines.Scan(); {
			name, value, _ := strings.Cut(strings.TrimPrefix(lines.Text(), "export "), "=")
			env[name] = strings.Trim(value, `"`)
		}
	} else if !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	before, after := "", ""
	for _, v := range given {
		name, value, _ := strings.Cut(v, "=")
		switch name, prefixed := strings.CutPrefix(name, "APPTAINERENV_"); {
		case !prefixed || name == "HOME":
		case name == "PREPEND_PATH":
			before = value + ":"
		case name == "APPEND_PATH":
			after = ":" + value
		default:
			env[name] = value
		}
	}
	env["PATH"], env["HOME"] = before+env["PATH"]+after, i.Home
	all := make([]string, 0, len(env))
	for name, value := range env {
		all = append(all, name+"="+value)
	}
	slices.Sort(all)
	return all, nil
}
