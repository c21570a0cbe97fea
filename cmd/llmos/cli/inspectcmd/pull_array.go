package inspectcmd

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

const runsFileName = "runs.csv"

// arrayPull downloads the files of every job of an array.
type arrayPull struct {
	a       *clibase.App
	s       *clibase.Session
	timeout time.Duration
	rank    int32
	attempt uint64 // 0 selects all attempts
	dest    string // an existing directory
}

// run writes the list of runs, and downloads each run into a subdirectory. An error in one run does
// not stop the other downloads.
func (p *arrayPull) run(ctx context.Context, array *pb.Job) error {
	callCtx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	list, err := p.s.ListRuns(callCtx, &pb.ListRunsRequest{JobIds: []string{array.Id}})
	if err != nil {
		return p.s.DiagnoseError(err)
	}
	path := filepath.Join(p.dest, runsFileName)
	if err := os.WriteFile(path, formatRunsCSV(list), 0o644); err != nil {
		return clibase.InvalidInputf("cannot write the list of runs: %w", err).Hint("choose a directory that you can write to")
	}
	p.a.ReportDownload(path)
	notePartialReruns(callCtx, p.a, p.s, []*pb.Job{array})
	if dir := workdirWithoutUpload(array.Spec); dir != "" {
		p.a.Eprintf("note: the files of %s are in the shared directory %s, so llmos wrote only %s\n", array.Id, clibase.SanitizeLine(dir), runsFileName)
		return nil
	}
	failed := 0
	for _, run := range list.Runs {
		switch err := p.pullRun(ctx, run); {
		case ctx.Err() != nil:
			return ctx.Err()
		case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_INVALID: // the cause applies to every run
			return err
		case err != nil:
			failed++
			p.a.Eprintf("cannot download %s: %v\n", run.JobId, err)
		}
	}
	if failed > 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%d of %d runs could not be downloaded", failed, len(list.Runs)).Hint("to retry, repeat the command with --force")
	}
	return nil
}

// workdirWithoutUpload returns the host directory in which a job runs. It returns "" if a role has
// uploaded code, or if no role names a host directory.
func workdirWithoutUpload(spec *pb.JobSpec) (dir string) {
	for _, role := range spec.Roles {
		if jobspec.FindInput(role, pb.InputUse_INPUT_USE_CODE) != nil {
			return ""
		}
		if dir == "" && role.Image == "" {
			dir = role.Workdir
		}
	}
	return dir
}

// pullRun downloads one run. A run without files is reported, but is not an error.
func (p *arrayPull) pullRun(ctx context.Context, run *pb.Run) error {
	files, err := p.s.CollectFiles(ctx, &pb.CollectFilesRequest{JobId: run.JobId, Rank: p.rank, Attempt: p.attempt, AllAttempts: true})
	switch {
	case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND, fault.Kind(err) == pb.ErrorKind_ERROR_KIND_CONFLICT && !client.Finished(run.State):
		p.a.Eprintf("skipped %s: %s\n", run.JobId, fault.From(err).Fault.Message)
		return nil
	case err != nil:
		return err
	case files.Artifact == nil:
		p.a.Eprintf("skipped %s: the job wrote no files\n", run.JobId)
		return nil
	}
	if err := os.MkdirAll(filepath.Join(p.dest, run.JobId), 0o755); err != nil {
		return err
	}
	return downloadWrittenFiles(ctx, p.a, p.s, p.timeout, files, filepath.Join(p.dest, run.JobId))
}
