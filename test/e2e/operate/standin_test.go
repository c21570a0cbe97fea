package operate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"

	"llmos/cmd/llmos/daemonutil"
)

// The stand-ins are this test's program under their names. These variables tell them where they are.
const (
	hostVariable = "OPERATE_HOST" // its address on the page
	dirVariable  = "OPERATE_DIR"  // its folder
	roomVariable = "OPERATE_ROOM" // socket of the room
	pathVariable = "OPERATE_PATH" // the PATH of the machine
)

// standIns are the commands that a host of the page has and a test has not.
var standIns = map[string]func([]string) error{"dpkg": dpkg, "systemctl": systemctl, "llmos": llmos, "curl": curl, "useradd": useradd}

// tools are the machine's own that hosts have as well.
var tools = []string{"cat", "cp", "date", "grep", "mkdir"}

// TestMain lets the test's program be the stand-ins.
func TestMain(m *testing.M) {
	if do := standIns[filepath.Base(os.Args[0])]; do != nil && os.Getenv(hostVariable) != "" {
		if err := do(os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// furnish makes the folder of a host: a PATH with the stand-ins, and what shows that systemd has started it.
func (h *host) furnish() error {
	for _, dir := range []string{"path", "root", "run/systemd/system", "usr/bin"} {
		if err := os.MkdirAll(filepath.Join(h.dir, dir), 0o700); err != nil {
			return err
		}
	}
	self, err := os.Executable()
	for name := range standIns {
		if name != "llmos" { // a package brings it
			err = errors.Join(err, os.Symlink(self, filepath.Join(h.dir, "path", name)))
		}
	}
	for _, name := range tools {
		there, missing := exec.LookPath(name)
		err = errors.Join(err, missing, os.Symlink(there, filepath.Join(h.dir, "path", name)))
	}
	return errors.Join(err, os.Symlink(h.room.bin, filepath.Join(h.dir, "built")))
}

func program() string { return filepath.Join(os.Getenv(dirVariable), "usr/bin/llmos") }

var packageName = regexp.MustCompile(`^llmos_\w+_amd64\.deb$`)

// dpkg puts the program in its place, as the package does, and restarts nothing.
func dpkg(args []string) error {
	if len(args) != 2 || args[0] != "-i" || !packageName.MatchString(args[1]) {
		return fmt.Errorf("the test's dpkg installs llmos_VERSION_amd64.deb by -i, and was asked for %q", args)
	}
	dir, fresh := os.Getenv(dirVariable), program()+".dpkg-new"
	if err := errors.Join(os.Symlink(filepath.Join(dir, "built/llmos"), fresh), os.Rename(fresh, program())); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.Symlink(self, filepath.Join(dir, "path/llmos")); !errors.Is(err, os.ErrExist) {
		return err
	}
	return nil
}

// taskUser is the Unix user that the pages create for tasks.
const taskUser = "train"

// useradd checks its arguments and creates no user. The room starts agents with the test's own user.
func useradd(args []string) error {
	if !slices.Equal(args, []string{"-m", taskUser}) {
		return fmt.Errorf("the test's useradd accepts only -m %s, but got %q", taskUser, args)
	}
	return nil
}

// systemctl has the room do it, in which processes outlive the shell.
func systemctl(args []string) error {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", os.Getenv(roomVariable))
	}
	body, err := json.Marshal(args)
	if err != nil {
		return err
	}
	answer, err := (&http.Client{Transport: &http.Transport{DialContext: dial}}).Post("http://room/?host="+os.Getenv(hostVariable), "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if text, err := io.ReadAll(answer.Body); err != nil || answer.StatusCode != http.StatusOK {
		return fmt.Errorf("systemctl: %s", text)
	}
	return nil
}

// llmos is the installed program, with the host's folder in the place of /var/lib/llmos. A service is installed as the program does it,
// below the host's folder and without asking who may.
func llmos(args []string) error {
	if err := os.Setenv("PATH", os.Getenv(pathVariable)); err != nil {
		return err
	}
	folder := func(what string) string { return filepath.Join(os.Getenv(dirVariable), "var/lib/llmos", what) }
	if len(args) > 2 && args[0] == "service" && args[1] == "install" {
		s := &daemonutil.SystemdService{Kind: args[2], Executable: program(), Args: args[3:], DataDir: folder(args[2]), Out: os.Stdout, Root: os.Getenv(dirVariable),
			Systemctl: func(_ context.Context, args ...string) error { return systemctl(args) }}
		return s.Install(context.Background())
	}
	if len(args) > 0 && (args[0] == "server" || args[0] == "agent") && (len(args) == 1 || !slices.Contains([]string{"rm", "replace"}, args[1])) {
		args = append(slices.Clone(args), "--data-dir", folder(args[0]))
	}
	return syscall.Exec(program(), append([]string{"llmos"}, args...), os.Environ())
}

// curl prints what is at an address.
func curl(args []string) error {
	if len(args) != 1 {
		return fmt.Errorf("the test's curl takes an address alone, and was given %q", args)
	}
	answer, err := http.Get(args[0])
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if _, err = io.Copy(os.Stdout, answer.Body); err == nil && answer.StatusCode != http.StatusOK {
		err = errors.New(answer.Status)
	}
	return err
}
