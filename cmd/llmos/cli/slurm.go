//go:build linux

package cli

import "github.com/spf13/cobra"

func (a *app) slurmCommand() *cobra.Command {
	cmd := newParentCommand("slurm", "Run Slurm scripts on llmos, or llmos on a Slurm cluster", a.slurmCheckCommand(), a.slurmInstallCommand(), a.slurmClusterCommand(), a.slurmNodeCommand())
	cmd.Long = `Run Slurm scripts on llmos, or run llmos inside a Slurm allocation.

llmos provides sbatch, srun, salloc, squeue, scancel, sacct, scontrol and sinfo. Run them as
"llmos sbatch" and so on, or under their own names after "llmos slurm install".`
	return cmd
}
