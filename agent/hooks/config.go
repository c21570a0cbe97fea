// Package hooks runs a site's own programs on a node: a prolog before each task, an epilog after each
// task, a periodic health check, and a reboot program.
//
// The programs run as the agent's user, so only the agent's settings can name them. A [Manager]
// reports the node's current failures, and the servers drain the node for as long as a failure
// lasts. The manager stores failures and pending epilogs, so both survive a restart of the agent.
package hooks

import (
	"os"
	"path/filepath"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Default values for Config.
const (
	DefaultTimeout        = 5 * time.Minute
	DefaultHealthTimeout  = time.Minute
	DefaultHealthInterval = 5 * time.Minute
)

// Config names a node's hooks. Each program is an absolute path, or empty to disable the hook. A zero
// duration selects the default.
type Config struct {
	Prolog, Epilog, HealthCheck, Reboot string
	// PerJob runs the prolog and the epilog once for all tasks of a job's attempt on the node.
	PerJob bool

	Timeout        time.Duration // limits the prolog, the epilog and the reboot program
	HealthTimeout  time.Duration
	HealthInterval time.Duration
}

// Validate checks that each program can run. A returned error is a *fault.Error that names the flag.
func (c Config) Validate() error {
	for _, p := range []struct{ flag, path string }{
		{"prolog", c.Prolog}, {"epilog", c.Epilog}, {"health-check", c.HealthCheck}, {"reboot-program", c.Reboot},
	} {
		if err := checkProgram(p.path); err != nil {
			return err.At(p.flag, 0)
		}
	}
	return nil
}

func checkProgram(path string) *fault.Error {
	if path == "" {
		return nil
	}
	const invalid = pb.ErrorKind_ERROR_KIND_INVALID
	switch info, err := os.Stat(path); {
	case !filepath.IsAbs(path):
		return fault.New(invalid, "%q is not an absolute path", path)
	case err != nil:
		return fault.New(invalid, "cannot find the program: %w", err).Hint("use the path of one executable file; to pass arguments, write a wrapper script")
	case !info.Mode().IsRegular():
		return fault.New(invalid, "%s is not a file", path).Hint("to run a directory of scripts, write a wrapper script that calls run-parts")
	case info.Mode()&0o111 == 0:
		return fault.New(invalid, "%s is not executable", path).Hint("run: chmod +x %s", path)
	case info.Mode()&0o002 != 0:
		return fault.New(invalid, "every user can modify %s, which would run as the agent's user", path).Hint("run: chmod o-w %s", path)
	}
	return nil
}
