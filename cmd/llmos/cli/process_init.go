//go:build linux

package cli

import (
	"os"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/daemonutil"
)

// withInit wraps the RunE function of a daemon. As process 1, the wrapper runs the daemon in a child
// process and reaps orphans. In any other process, the wrapper calls run.
func withInit(run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if os.Getpid() != 1 {
			return run(cmd, args)
		}
		code, err := daemonutil.RunAsInit()
		if err == nil && code != 0 {
			return exitStatus(code)
		}
		return err
	}
}
