//go:build linux

package cli

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"llmos/agent/slurmnode"
	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/cmd/llmos/slurmcli"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// This file connects Slurm's commands, which package slurmcli implements, to the user's cluster.

func runSlurmCommand(command slurm.Command, args []string) int {
	daemonutil.DelayFirstGC()
	connect := func(ctx context.Context) (*slurmcli.Cluster, error) { return connectForSlurm(ctx, clibase.NewApp()) }
	return slurmcli.Main(command, args, connect)
}

func connectThroughAgent() pb.ClusterServiceClient {
	return pb.NewClusterServiceClient(clibase.NewTaskSession(os.Getenv("LLMOS_API")))
}

// connectForSlurm opens a session for a Slurm command. Inside a Slurm job, the session uses the login
// that submitted the job if that login is available and valid, and otherwise the job's own rights.
func connectForSlurm(ctx context.Context, a *clibase.App) (*slurmcli.Cluster, error) {
	flags := &clibase.ConnectionFlags{ClientDir: a.Getenv("LLMOS_CLIENT_DIR"), Context: a.Getenv(clibase.ContextEnvVar), Servers: slurm.Values{"": a.Getenv("LLMOS_SERVER")}.List("")}
	s, err := a.OpenSession(ctx, flags)
	login, inJob := a.Getenv(slurmnode.EnvLogin), a.Getenv(slurmnode.EnvJob) != "" && a.Getenv("LLMOS_API") != ""
	if err == nil && s.TaskSocket == "" {
		id := s.Creds.Identity()
		if own := id.ClusterID + "/" + id.MemberID; !inJob || own == login {
			login, inJob = own, false
		}
	}
	if inJob {
		s, err = clibase.NewTaskSession(a.Getenv("LLMOS_API")), nil
	}
	if err != nil {
		return nil, err
	}
	var taskJob string
	if s.TaskSocket != "" {
		taskJob = a.Getenv("LLMOS_JOB_ID")
	}
	return &slurmcli.Cluster{Client: s.Client, Login: login, TaskJob: taskJob, ContextQueue: s.ContextQueue(), DefaultQueue: s.DefaultQueue, Diagnose: s.DiagnoseError, Finish: s.SaveAndClose,
		NameUsers: func(ctx context.Context, ids []*string) {
			clibase.ReplaceUserIDs(ctx, s, ids, func(id *string) *string { return id })
		}}, nil
}

func slurmInstallCommand(a *clibase.App) *cobra.Command {
	return &cobra.Command{Use: "install DIR", Short: "Create links named sbatch, srun and so on",
		Args: clibase.RequireArgCount(1, 1, "a directory"),
		Long: `Create a link to llmos in DIR for each Slurm command. Existing files are never replaced.

Some libraries, such as submitit, switch to Slurm when they find srun in PATH. Scripts that you submit
with "llmos sbatch" find the commands without these links.`,
		Example: "  llmos slurm install ~/.local/bin",
		RunE: func(_ *cobra.Command, args []string) error {
			dir, err := a.AbsPath(args[0])
			if err != nil {
				return err
			}
			if _, err := slurmnode.InstallLinks(dir, stableProgramPath()); err != nil {
				return clibase.InvalidInputf("cannot create the links: %w", err).Hint("choose another directory")
			}
			a.Printf("%s has links for the %d Slurm commands\n", args[0], len(slurm.Commands))
			if !slices.Contains(filepath.SplitList(a.Getenv("PATH")), filepath.Clean(dir)) {
				a.Eprintf("note: the directory is not in your PATH\n")
			}
			return nil
		}}
}

// stableProgramPath returns the path of this program. It prefers the entry in PATH, which can be a
// link that an upgrade changes.
func stableProgramPath() string {
	self, _ := os.Executable()
	found, err := exec.LookPath("llmos")
	if resolved, _ := filepath.EvalSymlinks(found); err == nil && filepath.IsAbs(found) && resolved == self {
		return found
	}
	return self
}

func slurmCheckCommand(a *clibase.App) *cobra.Command {
	return &cobra.Command{Use: "check SCRIPT...", Short: "Report how llmos treats the options of Slurm scripts", Args: clibase.RequireArgCount(1, -1, "one or more scripts"),
		Long: `Report each option in the #SBATCH lines and Slurm commands of the scripts as supported, without effect,
or rejected. The check follows variables, arrays, functions and all branches. It also reports calls of
container runtimes, Slurm commands that llmos lacks, and the parts that it could not check.

The command needs no cluster and runs nothing. It exits with code 1 if it reports anything as rejected.

To also check that the cluster can run a script, use "llmos sbatch --test-only".`,
		Example: "  llmos slurm check train.sbatch",
		RunE: func(_ *cobra.Command, args []string) error {
			var result error
			for _, name := range args {
				path, err := a.AbsPath(name)
				if err != nil {
					return err
				}
				lines, ok := slurmcli.CheckScript(name, path)
				for _, line := range lines {
					a.PrintData("%s\n", slurm.Printable(line))
				}
				if !ok {
					result = clibase.ExitStatus(1)
				}
			}
			return result
		}}
}
