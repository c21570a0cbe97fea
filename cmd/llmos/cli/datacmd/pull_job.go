package datacmd

import (
	"context"
	"os"
	"path"
	"path/filepath"
	"slices"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/transport/dirtree"
)

// This file downloads the files that a job, or each job of an array, has written.

const runsFileName = "runs.csv"

// RunsCSVFunc formats the runs of an array as `llmos runs` does, and prints its notes about them.
type RunsCSVFunc func(ctx context.Context, s *clibase.Session, array *pb.Job, runs *pb.ListRunsResponse) []byte

func (p *pull) findJob(ctx context.Context, name string) error {
	_, err := p.s.GetJob(ctx, &pb.GetJobRequest{JobId: name})
	return err
}

func (p *pull) pullJob(ctx context.Context, name string) error {
	callCtx, cancel := context.WithTimeout(ctx, p.conn.Timeout)
	view, err := p.s.GetJob(callCtx, &pb.GetJobRequest{JobId: name})
	cancel()
	if err != nil {
		return err
	}
	job := view.Job
	dest, err := p.selectDir(job.Id)
	if err != nil {
		return err
	}
	if job.GetSpec().GetArray() != nil {
		return p.pullRuns(ctx, job, dest)
	}
	files, err := p.collectFiles(ctx, job.Id)
	if err != nil {
		return err
	}
	if files.Artifact == nil {
		p.a.PrintWarnings(files.Warnings)
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the cluster has no files that rank %d of %s wrote into its working directory",
			p.rank, job.Id).Hint("to see the job's output, run: llmos logs %s", job.Id)
	}
	return p.downloadWrittenFiles(ctx, files, dest)
}

func (p *pull) collectFiles(ctx context.Context, jobID string) (*pb.CollectFilesResponse, error) {
	return p.s.CollectFiles(ctx, &pb.CollectFilesRequest{JobId: jobID, Rank: p.rank, Attempt: p.attempt, AllAttempts: true})
}

// pullRuns writes the list of runs, and downloads each run into a subdirectory. An error in one run does
// not stop the other downloads.
func (p *pull) pullRuns(ctx context.Context, array *pb.Job, dest string) error {
	if err := p.checkFree(dest); err != nil {
		return err
	}
	callCtx, cancel := context.WithTimeout(ctx, p.conn.Timeout)
	defer cancel()
	list, err := p.s.ListRuns(callCtx, &pb.ListRunsRequest{JobIds: []string{array.Id}})
	if err != nil {
		return err
	}
	listPath := filepath.Join(dest, runsFileName)
	if err = os.MkdirAll(dest, 0o755); err == nil {
		err = os.WriteFile(listPath, p.runsCSV(callCtx, p.s, array, list), 0o644)
	}
	if err != nil {
		return clibase.InvalidInputf("cannot write the list of runs: %w", err).Hint("choose a directory that you can write to")
	}
	p.result.Path = dest
	p.report(listPath)
	if dir := workdirWithoutUpload(array.Spec); dir != "" {
		p.a.Eprintf("note: the files of %s are in the shared directory %s, so llmos wrote only %s\n",
			array.Id, clibase.SanitizeLine(dir), runsFileName)
		return nil
	}
	failed := 0
	for _, run := range list.Runs {
		switch err := p.pullRun(ctx, run, filepath.Join(dest, run.JobId)); {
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
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%d of %d runs could not be downloaded", failed, len(list.Runs)).
			Hint("to retry, repeat the command with --force")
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
func (p *pull) pullRun(ctx context.Context, run *pb.Run, dest string) error {
	files, err := p.collectFiles(ctx, run.JobId)
	switch {
	case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND,
		fault.Kind(err) == pb.ErrorKind_ERROR_KIND_CONFLICT && !client.Finished(run.State):
		p.a.Eprintf("skipped %s: %s\n", run.JobId, fault.From(err).Fault.Message)
		return nil
	case err != nil:
		return err
	case files.Artifact == nil:
		p.a.Eprintf("skipped %s: the job wrote no files\n", run.JobId)
		return nil
	}
	return p.downloadWrittenFiles(ctx, files, dest)
}

// downloadWrittenFiles downloads the files of all attempts into the directory dest.
func (p *pull) downloadWrittenFiles(ctx context.Context, files *pb.CollectFilesResponse, dest string) error {
	tree, err := mergeAttempts(files, func(ref *pb.ArtifactRef) (*dirtree.Tree, error) {
		return ReadWrittenFiles(ctx, p.s, p.conn.Timeout, ref, files.Queue)
	})
	if err != nil {
		return err
	}
	tree.Entries[0].Mode = os.ModeDir | 0o755 // the task's working directory is private, but dest belongs to the user
	if info, err := os.Stat(dest); err == nil && info.IsDir() {
		tree.Entries[0].Mode = info.Mode()
	}
	if err := p.download(ctx, tree, dest, !files.Incomplete); err != nil {
		return err
	}
	p.a.PrintWarnings(files.Warnings)
	if files.Incomplete {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%s lacks some files that %s wrote", dest, files.JobId).
			Hint("if a node with the missing files returns, repeat the command with --force")
	}
	return nil
}

// mergeAttempts returns the latest version of each file. If it cannot read an earlier attempt, it adds a warning to
// files and marks them as incomplete.
func mergeAttempts(files *pb.CollectFilesResponse, read func(*pb.ArtifactRef) (*dirtree.Tree, error)) (*dirtree.Tree, error) {
	merged := dirtree.NewMerger("")
	for position, ref := range slices.Backward(slices.Concat(files.Earlier, []*pb.ArtifactRef{files.Artifact})) {
		isReplaced := map[string]bool{} // by a later attempt
		for _, r := range files.Replaced {
			isReplaced[path.Clean(r.Path)] = isReplaced[path.Clean(r.Path)] || position < int(r.Versions)
		}
		tree, err := read(ref)
		if err == nil {
			_, err = merged.Add(".", tree.Select(func(e *dirtree.Entry) bool { return !isReplaced[e.Path] }), nil)
		}
		if err != nil && ref == files.Artifact {
			return nil, err
		} else if err != nil {
			files.Warnings = append(files.Warnings, "cannot download the files of an earlier attempt: "+err.Error())
			files.Incomplete = true
		}
	}
	return &merged.Tree, nil
}
