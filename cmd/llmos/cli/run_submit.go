package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/server/jobspec"
)

// submission holds the jobs of one command line, in submission order.
type submission struct {
	specs        []*pb.JobSpec
	files        []*jobspec.File // source of each spec; nil if the job came from flags
	dependencies [][]int         // per spec, the index in specs of each `after` job, or -1
	digests      submit.RequestDigests
}

// loadSubmission builds the jobs from job files or from the command after "--". It runs all
// client-side validation before any job is submitted.
func (a *app) loadSubmission(cmd *cobra.Command, flags *specFlags, args []string) (*submission, error) {
	if err := flags.sweep.loadParameterFile(cmd.Context(), a, cmd.Flags()); err != nil {
		return nil, err
	}
	if cmd.ArgsLenAtDash() == 0 || len(args) == 0 {
		spec, err := a.specFromCommandLine(cmd.Flags(), flags, args)
		if err != nil {
			return nil, err
		}
		a.warnAboutSlurmScript(args)
		return &submission{specs: []*pb.JobSpec{spec}, dependencies: [][]int{make([]int, len(spec.After))}}, nil
	}
	if len(args) > 1 && cmd.Flags().Changed("name") {
		return nil, invalidInputf("--name works with only one job, but %d job files were specified", len(args)).Hint("set the name in each job file")
	}
	var files []*jobspec.File
	for _, name := range args {
		f, err := a.loadJobFile(cmd.Context(), cmd.Flags(), flags, name)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	sorted, needs, err := jobspec.SortByDependencies(files)
	var setErr *jobspec.FileError
	if errors.As(err, &setErr) {
		return nil, &specErrors{file: setErr.File, errs: jobspec.ErrorList{setErr.Err}}
	}
	if err != nil {
		return nil, err
	}
	b := &submission{dependencies: needs, files: sorted}
	for _, f := range sorted {
		b.specs = append(b.specs, f.Spec)
	}
	return b, nil
}

// loadJobFile reads one job file and applies the flags as overrides. The name "-" means standard
// input.
func (a *app) loadJobFile(ctx context.Context, set changedFlags, flags *specFlags, name string) (*jobspec.File, error) {
	from := inputFile{name: name, description: "job file", maxBytes: jobspec.MaxFileBytes, notFoundHint: relativePathHint}
	if ext := filepath.Ext(name); ext != ".yaml" && ext != ".yml" {
		from.notFoundHint = "to submit a command instead of a job file, run: llmos run -- " + name
	}
	src, err := a.readInputFile(ctx, from)
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(src, []byte("#!")) && slurm.HasDirectives(string(src)) {
		return nil, invalidInputf("%s is a Slurm script, not a job file", name).Hint("to submit the script, run: llmos sbatch %s", name)
	}
	path, err := a.resolveJobFilePath(name)
	if err != nil {
		return nil, err
	}
	return a.parseJobFileWithFlags(ctx, set, flags, name, path, src)
}

// submitAll submits the jobs in order. It then prints their IDs, or waits for the jobs if --wait or
// --follow is set.
func (a *app) submitAll(ctx context.Context, s *session, r *runFlags, b *submission) error {
	if slices.ContainsFunc(b.specs, isSweep) {
		if err := checkServerSupportsSweeps(ctx, s, r); err != nil {
			return err
		}
	}
	r.requestID = cmp.Or(r.requestID, newRequestID())
	jobs := &submit.Batcher{Specs: b.specs, Dependencies: b.dependencies, RequestID: r.requestID, InTask: s.taskSocket != "", Digests: b.digests}
	var ids []string // "" for a rejected job
	defer func() { a.stopIfInterrupted(ctx, s, ids) }()
	submitCtx := ctx
	if a.stopsOnInterrupt { // a canceled request could create a job whose ID stays unknown
		submitCtx = context.WithoutCancel(ctx)
	}
	for len(ids) < len(b.specs) {
		if ctx.Err() != nil && a.stopsOnInterrupt {
			return exitStatus(exitInterrupted)
		}
		within, cancel := context.WithTimeout(submitCtx, r.conn.timeout)
		answers, failedIndex, err := jobs.SubmitNextBatch(within, s, ids)
		cancel()
		for _, answer := range answers {
			ids = append(ids, answer.Job.GetJobId())
			if answer.Job == nil || r.wait || r.follow {
				a.printWarnings(answer.Job.GetWarnings())
				continue
			}
			if err := a.printSubmitResult(r, b.specs[len(ids)-1], answer.Job, len(ids) == len(b.specs)); err != nil {
				return err
			}
		}
		if err != nil {
			return appendSubmittedIDsToError(b.addErrorLocation(r.explainSubmitError(s, b.specs[failedIndex], err), failedIndex), slices.DeleteFunc(ids, func(id string) bool { return id == "" }))
		}
	}
	if !r.wait && !r.follow {
		return nil
	}
	return a.waitForSubmittedJobs(ctx, s, r, b, ids)
}

// addErrorLocation adds the source location of the invalid field to a server error about job i. The
// location is a file and line, or a flag.
func (s *submission) addErrorLocation(err error, i int) error {
	f := fault.From(err)
	field := f.Fault.Field
	if field == "" {
		return f
	}
	if s.files == nil {
		return f.At(cmp.Or(flagForSpecField(field), field), 0)
	}
	at := s.files[i].Name
	if line := s.files[i].FieldLine(field); line > 0 {
		at = fmt.Sprintf("%s:%d", at, line)
	}
	return f.At(at+": "+field, 0)
}

// printSubmitResult prints the ID and warnings of a submitted job. After the last job it also
// suggests follow-up commands.
func (a *app) printSubmitResult(r *runFlags, spec *pb.JobSpec, resp *pb.SubmitJobResponse, last bool) error {
	if r.output.json {
		if resp.RepeatedRequest { // callers such as the Python SDK read only the job ID
			a.printWarnings(resp.Warnings)
		}
		return a.printJSON(resp)
	}
	a.printf("%s\n", resp.JobId)
	for _, warning := range resp.Warnings {
		a.eprintf("  %s\n", warning)
	}
	if resp.RepeatedRequest {
		a.eprintf("  this request ID was already submitted, so no new job was created\n")
	}
	if !last {
		return nil
	}
	t, first := a.stderrColorizer(), resp.JobId
	what := "# follow the job's output"
	if spec.Cron != nil {
		first, what = first+"_0", "# follow the output of the first run"
	}
	a.eprintf("  llmos logs -f %s  %s\n", first, t.colorize(styleFaint, what))
	a.eprintf("  llmos why %s%s      %s\n", resp.JobId, strings.Repeat(" ", len(first)-len(resp.JobId)), t.colorize(styleFaint, "# explain the job's current state"))
	if isSweep(spec) {
		a.eprintf("  llmos runs %s     %s\n", resp.JobId, t.colorize(styleFaint, "# compare the runs by their metrics"))
	}
	return nil
}

// waitForSubmittedJobs waits for all jobs to finish and returns the first nonzero exit status.
func (a *app) waitForSubmittedJobs(ctx context.Context, s *session, r *runFlags, b *submission, ids []string) error {
	if r.follow || r.output.json {
		a.followOutput(ctx, r.follow)
	}
	var first error
	for i, spec := range b.specs {
		tasks := 0
		for _, role := range spec.Roles {
			tasks += int(role.Count)
		}
		if r.follow {
			a.printBuildLogs(ctx, s, spec, &pb.ReadLogsRequest{Follow: true})
		}
		err := a.waitForJob(ctx, s, ids[i], tasks > 1 || spec.Array != nil, r.follow, r.output.json)
		if first == nil {
			first = err
		}
		if ctx.Err() != nil {
			return err
		}
	}
	return first
}

// appendSubmittedIDsToError adds the IDs of the successfully submitted jobs to err.
func appendSubmittedIDsToError(err error, ids []string) error {
	if len(ids) == 0 {
		return err
	}
	f := fault.From(err)
	f.Fault.Message += fmt.Sprintf("; these jobs were already submitted: %s", joinWithAnd(ids))
	return f
}

// warnAboutSlurmScript warns if a command runs a local script that has #SBATCH lines.
func (a *app) warnAboutSlurmScript(command []string) {
	const headerBytes = 16 << 10
	for _, name := range command[:min(len(command), 2)] {
		path, _ := a.absPath(name)
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}
		f, err := os.Open(path)
		if err != nil {
			continue
		}
		header, _ := io.ReadAll(io.LimitReader(f, headerBytes))
		if f.Close(); slurm.HasDirectives(string(header)) {
			a.eprintf("warning: llmos run ignores the #SBATCH lines in %s; to apply them, run: llmos sbatch %s\n", name, name)
		}
	}
}
