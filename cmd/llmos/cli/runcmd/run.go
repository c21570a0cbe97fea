package runcmd

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// RunFlags holds the flags of `llmos run`.
type RunFlags struct {
	Conn      clibase.ConnectionFlags
	output    clibase.OutputFormat
	wait      bool
	follow    bool
	RequestID string
	continued string // the value of --continue
	again     string
	Spec      jobsubmit.SpecFlags
}

const runLong = `Submit a job from a YAML job file, or from a command that follows "--". If you pass several job
files, llmos submits the files in the order of their "after" dependencies.

Flags override the fields of a job file. --env, --env-file, --label, --secret, --mount, --input and
--save add entries, and replace an entry with the same name or path.
If the job has several roles, choose the roles with --role.

By default, "llmos run" exits as soon as the job is submitted. With --wait or --follow, "llmos run"
waits for the job to end and exits with the job's exit code. Ctrl-C stops waiting but leaves the job
running, unless you pass --stop-on-interrupt.

--again resubmits an earlier job with the same settings. Flags that you pass with --again override
the earlier job's settings. For a job array, --again resubmits only the indices that failed, were
stopped or were lost. To choose other indices, add --array.

--continue is like --again, but the new job starts from the earlier job's latest checkpoint. Use
--continue after a job was stopped or reached its time limit.

--array accepts these formats:
  100        indices 0 to 99
  3,7,10     the listed indices
  1-5,8      indices 1 to 5, and index 8
  10-20:2    indices 10 to 20 in steps of 2
  0-99%4     indices 0 to 99, with at most 4 jobs running at a time
  100:4      the same as 0-99%4 (after a single number, a colon sets the concurrency limit)

--param and --param-file make the job a sweep: a job array with named parameters. With a job file,
--param adds or replaces one parameter. --array selects some runs of a sweep. To compare the runs,
use "llmos runs".

Example job file:
  name: train                # default: derived from the file name
  command: [torchrun, train.py]
  count: 4                   # number of tasks, started together; a range such as 2..8 is elastic
  workdir: .                 # relative to the job file
  env: {EPOCHS: 10}
  retries: 2
  resources: {cpu: 4, memory: 32Gi, gpus: 8}   # per task

Other job file fields include queue, priority, after, array, sweep, cron, time_limit, expected, deadline,
preemptible, checkpoint, resume, where, within, spread, near, apart, reservation and may. To run
different commands in one job, define each command as a named entry under "roles".

If the nodes do not share your working directory, llmos uploads the directory, except for the files in
.gitignore and .llmosignore. llmos then installs the dependencies from uv.lock, pyproject.toml or
requirements.txt. To download the files that the job wrote, use "llmos pull".`

// RunCommand returns the command llmos run.
func RunCommand(a *clibase.App) *cobra.Command {
	r := &RunFlags{}
	cmd := &cobra.Command{
		Use: "run (FILE... | --again JOB | --continue JOB | -- COMMAND [ARGUMENT...])", Short: "Submit a job", Long: runLong,
		Example: "  llmos run train.yaml\n" +
			"  llmos run train.yaml --gpus 2 -e LR=1e-4\n" +
			"  llmos run --resume train-1@1200 train.yaml\n" +
			"  llmos run prepare.yaml train.yaml\n" +
			"  llmos run --wait -- python train.py\n" +
			"  llmos run -n 2 --gpus 8 --cpu 8 --memory 64Gi --follow -- torchrun train.py --lr 3e-4\n" +
			"  llmos run --image vllm/vllm-openai --gpus 1 --mount /models -- --model /models/qwen3\n" +
			"  llmos run -n 2..8 --gpus 8 --queue vision --time-limit 6h -- torchrun train.py\n" +
			"  llmos run --array 100:10 --after prepare -- python sweep.py\n" +
			"  llmos run --array 1-5,8,10-20:2%4 --after align:each -- python count.py\n" +
			"  llmos run --param lr=1e-3,1e-4 --param layers=2,4 -- python train.py --lr '${LLMOS_PARAM_LR}'\n" +
			"  llmos run --again sweep --memory 32Gi\n" +
			"  llmos run --continue train-1 --time-limit 12h",
		Args: func(cmd *cobra.Command, args []string) error {
			if r.again != "" && r.continued != "" {
				return clibase.InvalidInputf("--again and --continue cannot be used together").Hint("use --again to start from the beginning, or --continue to start from the latest checkpoint")
			}
			if flag, job := r.earlierJob(); job != "" && len(args) > 0 {
				return clibase.InvalidInputf("%s %s resubmits an earlier job and cannot be used with the argument %s", flag, job, args[0]).Hint("omit either %s or the argument", flag)
			} else if job != "" {
				return nil
			}
			return jobsubmit.ValidateRunArgs(a, cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error { return runJobs(a, cmd, r, args) },
	}
	r.Conn.AddFlags(cmd)
	r.output.AddFlag(cmd)
	flags := cmd.Flags()
	flags.SortFlags = false
	cmd.SetUsageFunc(jobsubmit.PrintJobCommandUsage)
	flags.BoolVarP(&r.wait, "wait", "w", false, "wait for the job to end, and exit with the job's exit code")
	flags.BoolVarP(&r.follow, "follow", "f", false, "stream the job's logs until the job ends, and exit with the job's exit code")
	flags.BoolVar(&a.StopsOnInterrupt, "stop-on-interrupt", false, "with --wait or --follow, stop the job if this command receives SIGINT or SIGTERM")
	flags.StringVar(&r.again, "again", "", "resubmit an earlier `JOB`; for a job array, resubmit only the indices that did not succeed")
	flags.StringVar(&r.continued, "continue", "", "resubmit an earlier `JOB`, and start from that job's latest checkpoint")
	flags.StringVar(&r.RequestID, "request-id", "", "idempotency `KEY`: submitting again with the same key does not create a second job (default: a random key)")
	r.Spec.AddFlags(flags)
	return cmd
}

func runJobs(a *clibase.App, cmd *cobra.Command, r *RunFlags, args []string) error {
	if a.StopsOnInterrupt && !r.wait && !r.follow {
		return clibase.InvalidInputf("--stop-on-interrupt needs --wait or --follow").Hint("add one of those flags")
	}
	if _, job := r.earlierJob(); job != "" {
		return resubmitJob(a, cmd, r)
	}
	b, err := jobsubmit.LoadSubmission(a, cmd, &r.Spec, args)
	if err != nil {
		return err
	}
	if err := r.validateWaitFlags(b); err != nil {
		return err
	}
	s, err := a.OpenSession(cmd.Context(), &r.Conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	p := jobsubmit.NewJobPreparer(a, s, &r.Spec, r.Conn.Timeout)
	p.HasRequestID = r.RequestID != ""
	p.WaitsForJobs = r.wait || r.follow
	p.LocateError = b.AddErrorLocation
	if err := p.PrepareJobs(cmd.Context(), b.Specs...); err != nil {
		return err
	}
	b.Digests = p.Digests
	if err := r.checkRetries(cmd.Context(), s, p, b); err != nil {
		return err
	}
	if s.TaskSocket != "" {
		jobsubmit.ClearPrivateWorkdirs(a.Getenv("HOME"), b.Specs)
	}
	if s.TaskSocket != "" && !r.follow && !a.StopsOnInterrupt {
		code, err := jobsubmit.SubmitViaTaskSocket(cmd.Context(), s.TaskSocket, jobsubmit.TaskSubmitRequest{Specs: b.Specs, Needs: b.Dependencies, RequestID: cmp.Or(r.RequestID, clibase.NewRequestID()),
			Digests: b.Digests, Wait: r.wait, JSON: r.output.JSON, Timeout: r.Conn.Timeout, Out: a.Out, Warn: a.PrintWarnings})
		return cmp.Or(err, error(clibase.ExitStatus(code)))
	}
	return submitAll(cmd.Context(), a, s, r, b)
}

// validateWaitFlags rejects --wait and --follow for jobs that never finish, and --follow for more
// than one job.
func (r *RunFlags) validateWaitFlags(b *jobsubmit.Submission) error {
	if !r.wait && !r.follow {
		return nil
	}
	for _, spec := range b.Specs {
		switch {
		case spec.Kind == pb.JobKind_JOB_KIND_SERVICE:
			return clibase.InvalidInputf("--wait and --follow cannot be used with a service, because a service runs until it is stopped").Hint("to deploy the service and wait until it is ready, run: llmos serve FILE")
		case spec.Cron != nil:
			return clibase.InvalidInputf("--wait and --follow cannot be used with a cron job, because a cron job stays scheduled until it is stopped").Hint("omit --wait and --follow; to see the time of the next run, use: llmos ps")
		}
	}
	if r.follow && len(b.Specs) > 1 {
		return clibase.InvalidInputf("--follow works with only one job, but %d jobs were specified", len(b.Specs)).Hint("use --wait instead, and follow each job with: llmos logs -f JOB")
	}
	return nil
}

// SubmitJob submits one job within the command's timeout.
func SubmitJob(ctx context.Context, a *clibase.App, s *clibase.Session, r *RunFlags, requestID string,
	spec *pb.JobSpec) (*pb.SubmitJobResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Conn.Timeout)
	defer cancel()
	resp, err := s.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: requestID, Spec: spec})
	a.PrintWarnings(resp.GetWarnings())
	return resp, r.explainSubmitError(s, spec, err)
}

// explainSubmitError adds a hint and a cluster diagnosis to an error from submitting spec.
func (r *RunFlags) explainSubmitError(s *clibase.Session, spec *pb.JobSpec, err error) error {
	if err == nil {
		return nil
	}
	f := fault.From(err)
	if k := f.Fault.Kind; k == pb.ErrorKind_ERROR_KIND_UNKNOWN || k == pb.ErrorKind_ERROR_KIND_TIMEOUT {
		_ = f.Hint("the job may have been submitted; to retry without creating a duplicate, repeat the command with --request-id %s",
			r.RequestID)
	}
	if f.Fault.Kind == pb.ErrorKind_ERROR_KIND_CONFLICT && spec.Kind == pb.JobKind_JOB_KIND_SERVICE {
		f.Hint("to update the running service with the same file, run: llmos serve FILE")
	}
	return s.DiagnoseError(f)
}
