//go:build linux

package daemon

import (
	"os"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonutil"
)

// WithInit wraps the RunE function of a daemon. As process 1, the wrapper runs the daemon in a child
// process and reaps orphans. In any other process, the wrapper calls run.
func WithInit(run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if os.Getpid() != 1 {
			return run(cmd, args)
		}
		code, err := daemonutil.RunAsInit()
		if err == nil && code != 0 {
			return cmdutil.ExitStatus(code)
		}
		return err
	}
}
