package daemonutil

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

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
	ConfigPath      string   // absolute path of the settings file that --config names, if any
	Mounts          []string // absolute paths other than DataDir that must be mounted before the start
	Writable        []string // absolute paths other than DataDir that the server writes to

	Root      string                                                    // prefix for host paths in tests
	Systemctl func(ctx context.Context, args ...string) (string, error) // nil means the host's systemctl
}

// leaveUnitName is the unit that drains the node at shutdown. The agent's unit starts it.
const leaveUnitName = "llmos-agent-leave.service"

func (s *SystemdService) unitName() string { return "llmos-" + s.Kind + ".service" }

// Install runs the process once until it is ready, and then enables and starts the systemd unit. If
// the first run or the unit's start fails, the host's unit files are left as they were.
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
	if s.ManagedSettings != "" && s.Changes != "" { // the unit starts the process without flags
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the unit would ignore these flags, because it reads its settings from %s: %s; nothing was changed", s.ManagedSettings, s.Changes).
			Hint("add the settings to that file, and run: systemctl restart llmos-%s", s.Kind)
	}
	files, err := s.planFiles()
	if err != nil {
		return err
	}
	subState, err := s.Systemctl(ctx, "show", "--property=SubState", "--value", s.unitName())
	if err != nil {
		return err
	}
	// A server's unit is in the state "start" until the cluster has a leader.
	wasStarted := subState == "running" || subState == "start"
	restarted := false
	if wasStarted {
		restarted, err = s.updateRunning(ctx, files.linksSettings)
	} else if err = s.stopRestartLoop(ctx, subState); err == nil {
		err = s.runUntilReady(ctx)
	}
	if err != nil {
		return err
	}
	awaitsLeader := subState == "start" && !restarted
	if err := s.activate(ctx, files, !awaitsLeader); err != nil {
		return errors.Join(err, s.rollBack(context.WithoutCancel(ctx), files, wasStarted))
	}
	state := "running"
	if awaitsLeader {
		state = "still starting"
	}
	_, _ = fmt.Fprintf(s.Out, "%s is %s and will start at boot; to see its log, run: journalctl -u llmos-%s\n", s.unitName(), state, s.Kind)
	return nil
}

// systemctl runs a command whose output is not needed.
func (s *SystemdService) systemctl(ctx context.Context, args ...string) error {
	_, err := s.Systemctl(ctx, args...)
	return err
}

// stopRestartLoop stops a unit that systemd is about to restart, which would compete with the first run.
func (s *SystemdService) stopRestartLoop(ctx context.Context, subState string) error {
	if !strings.Contains(subState, "auto-restart") {
		return nil
	}
	return s.systemctl(ctx, "stop", s.unitName())
}

// activate writes the files and enables the unit. If start is true, it waits until the unit has started.
func (s *SystemdService) activate(ctx context.Context, files *unitFiles, start bool) error {
	files.wasEnabled = s.systemctl(ctx, "is-enabled", "--quiet", s.unitName()) == nil
	if err := files.write(); err != nil {
		return fmt.Errorf("cannot write the systemd unit file: %w", err)
	}
	if err := s.systemctl(ctx, "daemon-reload"); err != nil {
		return err
	}
	if !start {
		return s.systemctl(ctx, "enable", s.unitName())
	}
	if err := s.systemctl(ctx, "enable", "--now", s.unitName()); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s did not start, so the installation was undone: %w", s.unitName(), err).
			Hint("to see the cause, run: journalctl -u llmos-%s", s.Kind)
	}
	return nil
}

// rollBack undoes activate. The data directory is kept, because the member has already joined.
func (s *SystemdService) rollBack(ctx context.Context, files *unitFiles, wasStarted bool) error {
	// These commands fail if activate did not get as far as loading the unit.
	if !wasStarted {
		_ = s.systemctl(ctx, "stop", s.unitName())
	}
	if !files.wasEnabled {
		_ = s.systemctl(ctx, "disable", s.unitName())
	}
	err := errors.Join(files.restore(), s.systemctl(ctx, "daemon-reload"))
	if err == nil && wasStarted {
		err = s.systemctl(ctx, "start", "--no-block", s.unitName())
	}
	return err
}

// updateRunning checks that the flags describe the member that the unit runs. If the flags change
// the settings, it stops the unit and saves the flags. If the new flags do not work, it starts the
// unit again with the old settings. newConfig is true if the unit gets another settings file.
func (s *SystemdService) updateRunning(ctx context.Context, newConfig bool) (stopped bool, err error) {
	conflict := func(format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is already running, and %s; nothing was changed", s.unitName(), fmt.Sprintf(format, args...))
	}
	cluster, err := datadir.ReadClusterID(s.DataDir)
	if err != nil {
		return false, err
	}
	token, tokenErr := transport.ParseToken(s.Token)
	switch {
	case s.Token != "" && tokenErr != nil:
		return false, tokenErr
	case cluster == "":
		return false, conflict("does not use the data directory %s", s.DataDir).Hint("set --data-dir to the unit's data directory, or first run: llmos service uninstall %s", s.Kind)
	case s.Token != "" && token.ClusterID != cluster:
		return false, conflict("belongs to cluster %s, but the join token is for cluster %s", cluster, token.ClusterID).
			Hint("to join the other cluster, run llmos service uninstall %s, and install again with an empty --data-dir", s.Kind)
	case s.Changes == "" && !newConfig:
		return false, nil
	}
	_, _ = fmt.Fprintf(s.Out, "restarting %s to change its settings: %s\n", s.unitName(), cmp.Or(s.Changes, s.ConfigPath))
	if err := s.systemctl(ctx, "stop", s.unitName()); err != nil {
		return false, err
	}
	if err := s.runUntilReady(ctx); err != nil {
		if startErr := s.systemctl(context.WithoutCancel(ctx), "start", "--no-block", s.unitName()); startErr != nil {
			return false, errors.Join(err, startErr)
		}
		return false, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the %s did not start with the new flags, so %s was restarted with its previous settings", s.Kind, s.unitName()).
			Hint("see the output above for the cause")
	}
	return true, nil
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
	if err := s.systemctl(ctx, "disable", "--now", s.unitName()); err != nil {
		return err
	}
	if leave := filepath.Join(s.Root+localUnitDir, leaveUnitName); s.Kind == "agent" && os.Remove(leave) == nil {
		_ = s.systemctl(ctx, "stop", leaveUnitName) // fails only if the unit is not loaded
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
		if err := s.systemctl(ctx, "daemon-reload"); err != nil {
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
	if s.Changes != "" { // the unit starts the process without flags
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

// runSystemctl runs systemctl and returns its standard output. An error includes its standard error.
func runSystemctl(ctx context.Context, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(string(out)), nil
}
