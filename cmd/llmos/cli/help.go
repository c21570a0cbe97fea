package cli

import "github.com/spf13/cobra"

const exitCodesHelp = `Exit codes:
  0    Success
  1    General failure
  2    Invalid usage or input
  3    Job, node or other object not found
  4    Permission denied
  5    Cluster unavailable, or request timed out
  6    Conflict with the cluster's current state
  7    Limit or capacity exceeded
  75   "llmos slurm cluster" stopped with unfinished jobs
  78   The llmos binary is too old, or this server was removed from the cluster
  124  "llmos wait" reached its --timeout
  130  Interrupted

Commands that wait for a job exit with the job's own exit code. Examples are "llmos run --wait",
"llmos run --follow", "llmos logs --follow" and "llmos wait".`

// addExitCodesToHelp prints the exit codes at the end of the root command's help.
func addExitCodesToHelp(root *cobra.Command) {
	printHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		printHelp(cmd, args)
		if cmd == root { // subcommands inherit this function
			cmd.Printf("\n%s\n", exitCodesHelp)
		}
	})
}
