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
	"strings"
	"syscall"

	units "llmos/deploy/systemd"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// SystemdService describes a server or an agent to install as a systemd unit.
type SystemdService struct {
	Kind       string   // "server" or "agent"
	Executable string   // path of the llmos binary
	Args       []string // flags for the first start, without --data-dir
	DataDir    string
	Out        io.Writer

	Root      string                                          // prefix for host paths in tests
	Systemctl func(ctx context.Context, args ...string) error // nil means the host's systemctl
}

// Paths used by unit files. A unit in localUnitDir overrides a unit in packagedUnitDir.
const (
	packagedUnitDir       = "/usr/lib/systemd/system"
	localUnitDir          = "/etc/systemd/system"
	defaultExecutablePath = "/usr/local/bin/llmos" // as written in the embedded units
)

func (s *SystemdService) unitName() string { return "llmos-" + s.Kind + ".service" }

// Install runs the process once until it is ready, and then enables and starts the systemd unit. If
// the first run fails, for example because of invalid flags, nothing is installed.
func (s *SystemdService) Install(ctx context.Context) error {
	if s.Systemctl == nil {
		s.Systemctl = runSystemctl
	}
	if _, err := os.Stat(s.Root + "/run/systemd/system"); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot install the %s as a systemd unit: this host does not run systemd", s.Kind).
			Hint("configure this host's process supervisor to run: llmos %s", s.Kind)
	}
	if err := s.Systemctl(ctx, "is-active", "--quiet", s.unitName()); err == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is already running", s.unitName()).Hint("to change its settings, review them with llmos %s config, edit the settings file, and run: systemctl restart llmos-%s", s.Kind, s.Kind)
	}
	if err := s.runUntilReady(ctx); err != nil {
		return err
	}
	written, err := s.writeUnitFile()
	if err != nil {
		return fmt.Errorf("cannot write the systemd unit file: %w", err)
	}
	if written {
		if err := s.Systemctl(ctx, "daemon-reload"); err != nil {
			return err
		}
	}
	if err := s.Systemctl(ctx, "enable", "--now", s.unitName()); err != nil {
		return err
	}
	_, _ = fmt.Fprintf(s.Out, "%s is running and will start at boot; to see its log, run: journalctl -u llmos-%s\n", s.unitName(), s.Kind)
	return nil
}

// Uninstall stops and disables the unit, and deletes the local unit file. It keeps a packaged unit
// file, drop-in files and the data directory. Uninstalling a unit that is not installed succeeds.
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
	if localErr == nil {
		if err := os.Remove(local); err != nil {
			return fmt.Errorf("cannot delete the systemd unit file: %w", err)
		}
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
	cmd := exec.CommandContext(ctx, s.Executable, append([]string{s.Kind, "--data-dir", s.DataDir}, s.Args...)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
	cmd.Env = append(os.Environ(), NotifySocketEnvVar+"="+socket)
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
// the default. It reports whether it wrote a file.
func (s *SystemdService) writeUnitFile() (bool, error) {
	text, err := units.Units.ReadFile(s.unitName())
	if err != nil {
		return false, err
	}
	defaultDataDir := "/var/lib/llmos/" + s.Kind
	if _, err := os.Stat(filepath.Join(s.Root+packagedUnitDir, s.unitName())); err == nil && s.DataDir == defaultDataDir {
		return false, nil
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	unit := strings.NewReplacer(defaultExecutablePath+" ", quoteUnitArg(s.Executable)+" ", "--data-dir "+defaultDataDir, "--data-dir "+quoteUnitArg(s.DataDir)).Replace(string(text))
	path := filepath.Join(s.Root+localUnitDir, s.unitName())
	return true, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(unit), 0o644))
}

// quoteUnitArg quotes an argument for a unit file. It also escapes % and $, which systemd would
// expand.
func quoteUnitArg(word string) string {
	word = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%", "$", "$$").Replace(word)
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
