//go:build linux

package cli

import "github.com/spf13/cobra"

func (a *app) slurmCommand() *cobra.Command {
	return newParentCommand("slurm", "Run llmos on a Slurm cluster", a.slurmClusterCommand(), a.slurmNodeCommand())
}
