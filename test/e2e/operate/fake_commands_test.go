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

	"llmos/cmd/llmos/daemon/daemonutil"
)

// The fake commands are the test binary invoked under other names. These environment variables
// identify the simulated host that they run on.
const (
	hostVariable   = "OPERATE_HOST" // the host's address in the manual
	dirVariable    = "OPERATE_DIR"  // the host's directory
	socketVariable = "OPERATE_ROOM" // the socket on which serveSystemctl serves systemctl requests
	pathVariable   = "OPERATE_PATH" // the real machine's PATH
)

// fakeCommands maps each command that the test replaces to its fake implementation.
var fakeCommands = map[string]func([]string) error{"dpkg": dpkg, "systemctl": systemctl, "llmos": llmos, "curl": curl, "useradd": useradd}

// tools lists the real commands that are also available on the simulated hosts.
var tools = []string{"cat", "cp", "date", "grep", "mkdir"}

// TestMain runs a fake command instead of the tests if the binary is invoked under a name in
// fakeCommands.
func TestMain(m *testing.M) {
	if do := fakeCommands[filepath.Base(os.Args[0])]; do != nil && os.Getenv(hostVariable) != "" {
		if err := do(os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// createFiles creates a host's directory, with the fake commands on its PATH and the marker that
// shows that the host was booted with systemd.
func (h *host) createFiles() error {
	for _, dir := range []string{"path", "root", "run/systemd/system", "usr/bin"} {
		if err := os.MkdirAll(filepath.Join(h.dir, dir), 0o700); err != nil {
			return err
		}
	}
	self, err := os.Executable()
	for name := range fakeCommands {
		if name != "llmos" { // the fake dpkg installs llmos later
			err = errors.Join(err, os.Symlink(self, filepath.Join(h.dir, "path", name)))
		}
	}
	for _, name := range tools {
		there, missing := exec.LookPath(name)
		err = errors.Join(err, missing, os.Symlink(there, filepath.Join(h.dir, "path", name)))
	}
	return errors.Join(err, os.Symlink(h.testbed.bin, filepath.Join(h.dir, "built")))
}

func llmosBinaryPath() string { return filepath.Join(os.Getenv(dirVariable), "usr/bin/llmos") }

var packageName = regexp.MustCompile(`^llmos_\w+_amd64\.deb$`)

// dpkg simulates installing the llmos package. Like the real package, it installs the binary and
// restarts nothing.
func dpkg(args []string) error {
	if len(args) != 2 || args[0] != "-i" || !packageName.MatchString(args[1]) {
		return fmt.Errorf("the test's dpkg installs llmos_VERSION_amd64.deb by -i, and was asked for %q", args)
	}
	dir, fresh := os.Getenv(dirVariable), llmosBinaryPath()+".dpkg-new"
	if err := errors.Join(os.Symlink(filepath.Join(dir, "built/llmos"), fresh), os.Rename(fresh, llmosBinaryPath())); err != nil {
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

// useradd checks its arguments and creates no user. The agents run tasks as the test's own user.
func useradd(args []string) error {
	if !slices.Equal(args, []string{"-m", taskUser}) {
		return fmt.Errorf("the test's useradd accepts only -m %s, but got %q", taskUser, args)
	}
	return nil
}

// systemctl forwards its arguments to the test process, so that started services outlive the shell.
func systemctl(args []string) error {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", os.Getenv(socketVariable))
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

// llmos runs the real binary with /var/lib/llmos mapped into the host's directory. For llmos
// service install, it installs the unit under the host's directory and skips the root check.
func llmos(args []string) error {
	if err := os.Setenv("PATH", os.Getenv(pathVariable)); err != nil {
		return err
	}
	folder := func(what string) string { return filepath.Join(os.Getenv(dirVariable), "var/lib/llmos", what) }
	if len(args) > 2 && args[0] == "service" && args[1] == "install" {
		s := &daemonutil.SystemdService{Kind: args[2], Executable: llmosBinaryPath(), Args: args[3:], DataDir: folder(args[2]), Out: os.Stdout, Root: os.Getenv(dirVariable),
			Systemctl: func(_ context.Context, args ...string) (string, error) {
				if args[0] != "show" {
					return "", systemctl(args)
				} else if systemctl([]string{"is-active", args[len(args)-1]}) != nil {
					return "dead", nil
				}
				return "running", nil
			}}
		return s.Install(context.Background())
	}
	if len(args) > 0 && (args[0] == "server" || args[0] == "agent") && (len(args) == 1 || !slices.Contains([]string{"rm", "replace"}, args[1])) {
		args = append(slices.Clone(args), "--data-dir", folder(args[0]))
	}
	return syscall.Exec(llmosBinaryPath(), append([]string{"llmos"}, args...), os.Environ())
}

// curl prints the response body for a URL.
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
