package inspectcmd

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// PullCommand returns the command llmos pull.
func PullCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var format clibase.OutputFormat
	var rank int32
	var attempt uint64
	var force bool
	cmd := &cobra.Command{
		Use: "pull JOB [DIR]", Short: "Download the files that a job wrote into its working directory", Args: clibase.RequireArgCount(1, 2, "a job and an optional directory"),
		Long: `Download the files that a job created or changed in its private working directory, or in its copy of
your uploaded code. The job may still be running. The files go into DIR, or into a new directory
that is named after the job's ID. If several attempts wrote a file, you get the latest version.

For a sweep or job array, each started job gets its own subdirectory. The file runs.csv lists the
parameters and metrics of the jobs. If the jobs ran in a shared directory, their files are already in
that directory, and the command writes only runs.csv.

llmos keeps the files until a node needs the space. Files above a size limit stay only on their node,
and "llmos why" reports them. The command fails if the download lacks files that the job has written.
To keep a result permanently, declare it as an output of the job, and download it with
"llmos data pull".`,
		Example: "  llmos pull train\n  llmos pull sweep\n  llmos pull --rank 1 train-1 results\n  llmos pull --force train .",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			s, err := a.OpenSession(ctx, &c)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			if err := s.CheckReachable(ctx, c.Timeout); err != nil {
				return err
			}
			if array := findArray(ctx, s, c.Timeout, args[0]); array != nil {
				dest, err := createPullDir(a, array.Id, args[1:], force)
				if err != nil {
					return err
				}
				return (&arrayPull{a: a, s: s, timeout: c.Timeout, rank: rank, attempt: attempt, dest: dest}).run(ctx, array)
			}
			files, err := s.CollectFiles(ctx, &pb.CollectFilesRequest{JobId: args[0], Rank: rank, Attempt: attempt, AllAttempts: true})
			if err != nil {
				return s.DiagnoseError(err)
			}
			if files.Artifact == nil {
				a.PrintWarnings(files.Warnings)
				return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the cluster has no files that rank %d of %s wrote into its working directory", rank, files.JobId).
					Hint("to see the job's output, run: llmos logs %s", files.JobId)
			}
			dest, err := createPullDir(a, files.JobId, args[1:], force)
			if err != nil {
				return err
			}
			return downloadWrittenFiles(ctx, a, s, c.Timeout, files, dest)
		},
	}
	c.AddFlags(cmd)
	format.AddFlag(cmd)
	a.ReportDownloadsAs(cmd, &format)
	cmd.Flags().Int32Var(&rank, "rank", 0, "download the files of rank `N` (default: 0)")
	cmd.Flags().Uint64Var(&attempt, "attempt", 0, "download only the files of attempt `N` (default: all attempts)")
	cmd.Flags().BoolVar(&force, "force", false, "download into a directory that is not empty, and overwrite the files that differ")
	return cmd
}

// findArray returns the named job if the job is an array, and otherwise nil.
func findArray(ctx context.Context, s *clibase.Session, timeout time.Duration, name string) *pb.Job {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: name})
	if err != nil || view.GetJob().GetSpec().GetArray() == nil { // CollectFiles reports the error
		return nil
	}
	return view.Job
}

// createPullDir creates the directory in dirArg, or else a directory that is named after the job.
func createPullDir(a *clibase.App, jobID string, dirArg []string, force bool) (string, error) {
	dest := jobID
	if len(dirArg) > 0 {
		dest = dirArg[0]
	}
	dest, err := a.AbsPath(dest)
	if err != nil {
		return "", err
	}
	dest = filepath.Clean(dest)
	if entries, _ := os.ReadDir(dest); len(entries) > 0 && !force {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s already exists and is not empty", dest).Hint("add --force to overwrite the files that differ, or name another directory")
	}
	if err := os.MkdirAll(dest, 0o755); err != nil {
		return "", clibase.InvalidInputf("cannot create the destination: %w", err).Hint("choose a directory that you can write to")
	}
	return dest, nil
}
