//go:build linux

package cli

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cli/runcmd"
	"llmos/cmd/llmos/slurmcluster"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/transport"
)

func slurmCommand(a *clibase.App) *cobra.Command {
	cluster := &slurmcluster.Commands{
		Process:        process(a),
		Submitter:      &jobFileSubmitter{a: a},
		RunAgent:       daemons(a).RunGuestAgent,
		IsUnavailable:  func(err error) bool { return clibase.ExitCodeByKind[fault.Kind(err)] == clibase.ExitUnavailable },
		ExitFailed:     clibase.ExitFailed,
		ExitConflict:   clibase.ExitConflict,
		ExitUnfinished: clibase.ExitUnfinished,
	}
	cmd := clibase.NewParentCommand("slurm", "Run Slurm scripts on llmos, or llmos on a Slurm cluster",
		slurmCheckCommand(a), slurmInstallCommand(a), cluster.Cluster(), cluster.Node())
	cmd.Long = `Run Slurm scripts on llmos, or run llmos inside a Slurm allocation.

llmos provides sbatch, srun, salloc, squeue, scancel, sacct, scontrol and sinfo. Run them as
"llmos sbatch" and so on, or under their own names after "llmos slurm install".`
	return cmd
}

// jobFileSubmitter implements slurmcluster.Submitter.
type jobFileSubmitter struct {
	a       *clibase.App
	flags   runcmd.RunFlags // the defaults of `llmos run`
	jobs    *jobsubmit.Submission
	session *clibase.Session
}

func (j *jobFileSubmitter) Load(ctx context.Context, names []string) (ordered []string, err error) {
	if len(names) == 0 {
		return nil, nil
	}
	defaults := &cobra.Command{}
	defaults.SetContext(ctx)
	j.flags.Conn.AddFlags(defaults)
	j.flags.Spec.AddFlags(defaults.Flags())
	j.jobs, err = jobsubmit.LoadSubmission(j.a, defaults, &j.flags.Spec, names)
	if err != nil {
		return nil, err
	}
	for _, file := range j.jobs.Files {
		ordered = append(ordered, file.Name)
	}
	return ordered, nil
}

func (j *jobFileSubmitter) Connect(ctx context.Context, clientDir, addr string) (*client.Client, *transport.Credentials, error) {
	s, err := j.a.OpenSession(ctx, &clibase.ConnectionFlags{ClientDir: clientDir, Servers: []string{addr}})
	if err != nil {
		return nil, nil, err
	}
	j.session = s
	return s.Client, s.Creds, nil
}

func (j *jobFileSubmitter) Submit(ctx context.Context, i int, requestID string, earlierIDs []string) (string, error) {
	spec := j.jobs.Specs[i]
	for k, need := range j.jobs.Dependencies[i] {
		if need >= 0 {
			spec.After[k].Job = earlierIDs[need]
		}
	}
	if err := jobsubmit.NewJobPreparer(j.a, j.session, &j.flags.Spec, j.flags.Conn.Timeout).PrepareJobs(ctx, spec); err != nil {
		return "", err
	}
	j.flags.RequestID = requestID
	resp, err := runcmd.SubmitJob(ctx, j.a, j.session, &j.flags, requestID, spec)
	if err != nil {
		return "", j.jobs.AddErrorLocation(err, i)
	}
	return resp.JobId, nil
}

func (j *jobFileSubmitter) Close() { j.session.SaveAndClose() }
