package daemonutil

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	units "llmos/deploy/systemd"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/datadir"
)

// SystemdService describes a server or an agent to install as a systemd unit.
type SystemdService struct {
	Kind       string   // "server" or "agent"
	Executable string   // path of the llmos binary
	Args       []string // flags for the first start, without --data-dir and the join token
	DataDir    string
	Out        io.Writer

	Token           string   // join token for the first start, if any
	Changes         string   // the flags in Args that differ from the settings file; see SettingsFile.Changes
	ManagedSettings string   // path of the settings file if --save cannot change it
	Mounts          []string // absolute paths other than DataDir that must be mounted before the start

	Root      string                                          // prefix for host paths in tests
	Systemctl func(ctx context.Context, args ...string) error // nil means the host's systemctl
}

// Paths used by unit files. A unit in localUnitDir overrides a unit in packagedUnitDir.
const (
	packagedUnitDir       = "/usr/lib/systemd/system"
	localUnitDir          = "/etc/systemd/system"
	defaultExecutablePath = "/usr/local/bin/llmos" // as written in the embedded units
	mountsDropIn          = "llmos-mounts.conf"
)

// leaveUnitName is the unit that drains the node at shutdown. The agent's unit starts it.
const leaveUnitName = "llmos-agent-leave.service"

func (s *SystemdService) unitName() string { return "llmos-" + s.Kind + ".service" }

func (s *SystemdService) dropInPath() string {
	return filepath.Join(s.Root+localUnitDir, s.unitName()+".d", mountsDropIn)
}

// Install runs the process once until it is ready, and then enables and starts the systemd unit. If
// the first run fails, for example because of invalid flags, nothing is installed.
//
// Install is idempotent. It restarts a running unit only if the flags change the settings.
func (s *SystemdService) Install(ctx context.Context) error {
	if s.Systemctl == nil {
		s.Systemctl = runSystemctl
	}
	if _, err := os.Stat(s.Root + "/run/systemd/system"); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot install the %s as a systemd unit: this host does not run systemd", s.Kind).
			Hint("configure this host's process supervisor to run: llmos %s", s.Kind)
	}
	var err error
	if s.Systemctl(ctx, "is-active", "--quiet", s.unitName()) == nil {
		err = s.updateRunning(ctx)
	} else {
		err = s.runUntilReady(ctx)
	}
	if err != nil {
		return err
	}
	err = errors.Join(s.writeUnitFile(s.unitName()), s.writeMountsDropIn())
	if err == nil && s.Kind == "agent" {
		err = s.writeUnitFile(leaveUnitName)
	}
	if err != nil {
		return fmt.Errorf("cannot write the systemd unit file: %w", err)
	}
	if err := s.Systemctl(ctx, "daemon-reload"); err != nil {
		return err
	}
	if err := s.Systemctl(ctx, "enable", "--now", s.unitName()); err != nil {
		return err
	}
	_, _ = fmt.Fprintf(s.Out, "%s is running and will start at boot; to see its log, run: journalctl -u llmos-%s\n", s.unitName(), s.Kind)
	return nil
}

// updateRunning checks that the flags describe the member that the unit runs. If the flags change
// the settings, it stops the unit and saves the flags. If the new flags do not work, it starts the
// unit again with the old settings.
func (s *SystemdService) updateRunning(ctx context.Context) error {
	conflict := func(format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is already running, and %s; nothing was changed", s.unitName(), fmt.Sprintf(format, args...))
	}
	cluster, err := datadir.ReadClusterID(s.DataDir)
	if err != nil {
		return err
	}
	token, tokenErr := transport.ParseToken(s.Token)
	switch {
	case s.Token != "" && tokenErr != nil:
		return tokenErr
	case cluster == "":
		return conflict("does not use the data directory %s", s.DataDir).Hint("set --data-dir to the unit's data directory, or first run: llmos service uninstall %s", s.Kind)
	case s.Token != "" && token.ClusterID != cluster:
		return conflict("belongs to cluster %s, but the join token is for cluster %s", cluster, token.ClusterID).
			Hint("to join the other cluster, run llmos service uninstall %s, and install again with an empty --data-dir", s.Kind)
	case s.Changes == "":
		return nil
	case s.ManagedSettings != "":
		return conflict("these flags differ from %s: %s", s.ManagedSettings, s.Changes).Hint("edit that file, and run: systemctl restart llmos-%s", s.Kind)
	}
	_, _ = fmt.Fprintf(s.Out, "restarting %s to change its settings: %s\n", s.unitName(), s.Changes)
	if err := s.Systemctl(ctx, "stop", s.unitName()); err != nil {
		return err
	}
	if err := s.runUntilReady(ctx); err != nil {
		if startErr := s.Systemctl(context.WithoutCancel(ctx), "start", s.unitName()); startErr != nil {
			return errors.Join(err, startErr)
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the %s did not start with the new flags, so %s was restarted with its previous settings", s.Kind, s.unitName()).
			Hint("see the output above for the cause")
	}
	return nil
}

// Uninstall stops and disables the unit, and deletes the files that Install wrote. It keeps a
// packaged unit file, other drop-in files and the data directory. Uninstalling a unit that is not
// installed succeeds.
func (s *SystemdService) Uninstall(ctx context.Context) error {
	if s.Systemctl == nil {
		s.Systemctl = runSystemctl
	}
	local := filepath.Join(s.Root+localUnitDir, s.unitName())
	_, localErr := os.Lstat(local)
	_, packagedErr := os.Lstat(filepath.Join(s.Root+packagedUnitDir, s.unitName()))
	if errors.Is(localErr, fs.ErrNotExist) && errors.Is(packagedErr, fs.ErrNotExist) {
		_, _ = fmt.Fprintf(s.Out, "%s is not installed\n", s.unitName())
		return nil
	}
	if err := s.Systemctl(ctx, "disable", "--now", s.unitName()); err != nil {
		return err
	}
	if leave := filepath.Join(s.Root+localUnitDir, leaveUnitName); s.Kind == "agent" && os.Remove(leave) == nil {
		_ = s.Systemctl(ctx, "stop", leaveUnitName) // fails only if the unit is not loaded
	}
	deleted := false
	for _, path := range []string{local, s.dropInPath()} {
		if err := os.Remove(path); err == nil {
			deleted = true
		} else if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot delete the systemd unit file: %w", err)
		}
	}
	_ = os.Remove(filepath.Dir(s.dropInPath())) // fails if the directory has other drop-in files
	if deleted {
		if err := s.Systemctl(ctx, "daemon-reload"); err != nil {
			return err
		}
	}
	_, _ = fmt.Fprintf(s.Out, "%s is stopped and will not start at boot; the data directory was not deleted\n", s.unitName())
	return nil
}

// runUntilReady starts the process, waits for READY=1 on a temporary notify socket, and then stops
// the process.
func (s *SystemdService) runUntilReady(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "llmos-first-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "ready")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return err
	}
	defer l.Close()
	args := append([]string{s.Kind, "--data-dir", s.DataDir}, s.Args...)
	if s.Changes != "" && s.ManagedSettings == "" { // the unit starts the process without flags
		args = append(args, "--save")
	}
	cmd := exec.CommandContext(ctx, s.Executable, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
	cmd.Env = append(os.Environ(), NotifySocketEnvVar+"="+socket, TokenEnvVar+"="+s.Token) // other users can read arguments
	cmd.Stdout, cmd.Stderr = s.Out, s.Out
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() {
		word := make([]byte, 256)
		for {
			n, err := l.Read(word)
			if err != nil {
				return
			}
			if strings.Contains(string(word[:n]), "READY=1") {
				_ = cmd.Process.Signal(syscall.SIGINT)
				return
			}
		}
	}()
	var ended *exec.ExitError
	if err := cmd.Wait(); errors.As(err, &ended) {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the first start of the %s failed with exit code %d, so the systemd unit was not installed", s.Kind, ended.ExitCode()).
			Hint("see the output above for the cause")
	} else if err != nil {
		return err
	}
	return ctx.Err()
}

// writeUnitFile writes a local unit file if no packaged unit exists or the data directory is not
// the default.
func (s *SystemdService) writeUnitFile(name string) error {
	text, err := units.Units.ReadFile(name)
	if err != nil {
		return err
	}
	defaultDataDir := "/var/lib/llmos/" + s.Kind
	if _, err := os.Stat(filepath.Join(s.Root+packagedUnitDir, name)); err == nil && s.DataDir == defaultDataDir {
		return nil
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	unit := strings.NewReplacer(defaultExecutablePath+" ", quoteUnitArg(s.Executable)+" ", "--data-dir "+defaultDataDir, "--data-dir "+quoteUnitArg(s.DataDir)).Replace(string(text))
	return writeSystemdFile(filepath.Join(s.Root+localUnitDir, name), unit)
}

// writeMountsDropIn makes the unit wait for the file systems that the process uses. Ordering after
// remote-fs.target is not enough, because that target does not wait for nofail mounts.
func (s *SystemdService) writeMountsDropIn() error {
	text := "# llmos service install overwrites this file.\n[Unit]\n"
	for _, path := range slices.Concat([]string{s.DataDir}, s.Mounts) {
		text += "RequiresMountsFor=" + quoteUnitValue(path) + "\n"
	}
	return writeSystemdFile(s.dropInPath(), text)
}

func writeSystemdFile(path, text string) error {
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644))
}

// quoteUnitArg quotes an argument of a command line in a unit file, where systemd also expands $.
func quoteUnitArg(word string) string { return quoteUnitValue(strings.ReplaceAll(word, "$", "$$")) }

// quoteUnitValue quotes one word of a setting in a unit file. It also escapes %, which systemd
// would expand.
func quoteUnitValue(word string) string {
	word = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%").Replace(word)
	if strings.ContainsAny(word, " \t'\"\\;") {
		return `"` + word + `"`
	}
	return word
}

// runSystemctl runs systemctl. An error includes the command's output.
func runSystemctl(ctx context.Context, args ...string) error {
	out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
