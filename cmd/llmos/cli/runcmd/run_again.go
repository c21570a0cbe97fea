package runcmd

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/inspectcmd"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/submit"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/jobspec"
)

// earlierJob returns the flag that names a job to resubmit, and the flag's value.
func (r *RunFlags) earlierJob() (flag, job string) {
	if r.continued != "" {
		return "--continue", r.continued
	}
	return "--again", r.again
}

// resubmitJob implements `llmos run --again` and `llmos run --continue`. It submits the spec of an
// earlier job, modified by the flags.
func resubmitJob(a *clibase.App, cmd *cobra.Command, r *RunFlags) error {
	if err := r.rejectFlagsForRerun(cmd); err != nil {
		return err
	}
	s, err := a.OpenSession(cmd.Context(), &r.Conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	spec, id, err := specForRerun(a, cmd, s, r)
	if err != nil {
		return err
	}
	b := &jobsubmit.Submission{Specs: []*pb.JobSpec{spec}}
	if r.RequestID != "" {
		b.Digests = submit.RequestDigests{spec: {digestRerun(cmd.Flags(), r, id, spec)}}
	}
	if err := r.checkRetries(cmd.Context(), s, jobsubmit.NewJobPreparer(a, s, &r.Spec, r.Conn.Timeout), b); err != nil {
		return err
	}
	if err := r.validateWaitFlags(b); err != nil {
		return err
	}
	return submitAll(cmd.Context(), a, s, r, b)
}

// rejectFlagsForRerun returns an error for a flag that cannot change an earlier job.
func (r *RunFlags) rejectFlagsForRerun(cmd *cobra.Command) error {
	flag, _ := r.earlierJob()
	if err := cmdutil.RejectFlags(cmd.Flags(), "with "+flag+", which keeps the earlier job's environment", "submit the command or the job file again with --no-environment", "no-environment"); err != nil {
		return err
	}
	if err := cmdutil.RejectFlags(cmd.Flags(), "with "+flag+", which keeps the earlier job's code and dependencies", "submit the command or the job file again", jobsubmit.ProjectFlagNames...); err != nil {
		return err
	}
	if err := cmdutil.RejectFlags(cmd.Flags(), "with "+flag+", which keeps the earlier job's inputs", "submit the command or the job file again", "input"); err != nil {
		return err
	}
	if err := cmdutil.RejectFlags(cmd.Flags(), "with --again, which keeps the earlier job's parameters", "submit the command or the job file again", "param", "param-file"); err != nil {
		return err
	}
	return nil
}

// specForRerun returns the spec of the earlier job, modified by the flags, and that job's ID.
func specForRerun(a *clibase.App, cmd *cobra.Command, s *clibase.Session, r *RunFlags) (*pb.JobSpec, string, error) {
	id, err := resolveRerunJob(cmd.Context(), s, r)
	if err == nil && r.continued != "" {
		err = waitUntilFilesAreStored(cmd.Context(), a, s, r, id)
	}
	if err != nil {
		return nil, "", s.DiagnoseError(err)
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), r.Conn.Timeout)
	defer cancel()
	options := submit.RerunOptions{Now: a.Now(), ReplacesIndices: cmd.Flags().Changed("array")}
	spec, err := submit.BuildRerunSpec(ctx, s, id, options)
	if err != nil {
		return nil, "", s.DiagnoseError(err)
	}
	if r.continued != "" {
		if err := continueFrom(ctx, a, s, id, spec); err != nil {
			return nil, "", s.DiagnoseError(err)
		}
	} else {
		removeWrittenFilesInput(spec.Roles[0])
	}
	submit.RemoveSharedGitLabels(spec)
	submit.PassUmask(spec)
	if err := inspectcmd.LabelSweepRerun(ctx, s, id, spec); err != nil {
		return nil, "", s.DiagnoseError(err)
	}
	if spec.Array != nil && (cmd.Flags().Changed("array") || cmd.Flags().Changed("after")) {
		if err := submit.RestorePerIndexDependencies(ctx, s, id, spec); err != nil {
			return nil, "", s.DiagnoseError(err)
		}
	}
	if err := ApplyFlagsToRerunSpec(a, cmd.Flags(), &r.Spec, spec); err != nil {
		return nil, "", err
	}
	if err := linkRerunOutputs(ctx, s, id, cmd.Flags().Lookup("array").Value.String(), spec); err != nil {
		return nil, "", s.DiagnoseError(err)
	}
	if cmd.Flags().Changed("after") && slices.ContainsFunc(subjobs.Roles(spec), func(r *pb.RoleSpec) bool { return len(r.Inputs) > 0 }) {
		if err := submit.UnpinUpstreamInputs(ctx, s, spec); err != nil {
			return nil, "", s.DiagnoseError(err)
		}
	}
	if cmd.Flags().Changed("env") || cmd.Flags().Changed("env-file") {
		a.PrintWarnings(submit.LiteralReferenceWarnings(spec))
	}
	warnIfCodeChanged(cmd.Context(), a, s, id, spec)
	return spec, id, nil
}

// digestRerun identifies a request to rerun the job with the given ID. The spec of the rerun cannot do
// that, because the spec also depends on the time and on the state of other jobs.
func digestRerun(flags *pflag.FlagSet, r *RunFlags, id string, spec *pb.JobSpec) []byte {
	mode, _ := r.earlierJob()
	text := fmt.Appendf(nil, "%s %q\n", mode, id)
	for _, name := range jobsubmit.SpecFlagNames() {
		if flags.Changed(name) {
			text = fmt.Appendf(text, "%s %q\n", name, flags.Lookup(name).Value)
		}
	}
	for _, role := range spec.Roles { // --workdir and --env can depend on the shell
		text = fmt.Appendf(text, "%q %q\n", role.Workdir, role.Env)
	}
	digest := sha256.Sum256(text)
	return digest[:]
}

// resolveRerunJob returns the ID of the job to resubmit. A retry selects the same job as the first try.
// A job that another user wrote must be selected by its ID, because any user can submit a newer job
// with the same name.
func resolveRerunJob(ctx context.Context, s *clibase.Session, r *RunFlags) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Conn.Timeout)
	defer cancel()
	_, idOrName := r.earlierJob()
	req := &pb.GetJobRequest{JobId: idOrName}
	if r.RequestID != "" {
		req.BeforeRequestId = submit.JobRequestID(r.RequestID, 0, s.TaskSocket != "")
	}
	view, err := s.GetJob(ctx, req, client.DiscardNotices())
	job := view.GetJob()
	if err != nil || job.GetId() == idOrName || s.TaskSocket != "" { // a task sees only the jobs that it submitted
		return job.GetId(), err
	}
	users, err := pb.NewAccessServiceClient(s).ListPeople(ctx, &pb.ListPeopleRequest{})
	if err == nil && (job.GetUser() != users.Caller || job.GetOtherAuthor() || job.GetLimit().GetOtherAuthor()) {
		err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the newest job named %s is %s, which another user wrote", idOrName, job.GetId()).
			Hint("to run that job's program with your rights, run: llmos run --again %s; to find your own job, run: llmos ps --all", job.GetId())
	}
	return job.GetId(), err
}

// ApplyFlagsToRerunSpec applies the flags that the user set to the spec of an earlier job.
func ApplyFlagsToRerunSpec(a *clibase.App, set jobsubmit.ChangedFlags, flags *jobsubmit.SpecFlags, spec *pb.JobSpec) error {
	roles, err := flags.SelectRoles(set, spec, pb.ErrorKind_ERROR_KIND_CONFLICT)
	if err != nil {
		return err
	}
	oldWorkdir := roles[0].Workdir
	errs := flags.ApplyFlags(a, set, spec, roles)
	moveInnerJobs(spec, oldWorkdir, roles[0].Workdir)
	jobspec.ApplyDefaults(spec)
	return jobsubmit.ValidateSpec(spec, errs)
}

// moveInnerJobs changes the working directory of the inner jobs that run in oldDir, unless a role
// of their owner still runs there.
func moveInnerJobs(spec *pb.JobSpec, oldDir, newDir string) {
	usesOldDir := func(r *pb.RoleSpec) bool { return r.Workdir == oldDir && r.Image == "" }
	if oldDir == "" || slices.ContainsFunc(spec.Roles, usesOldDir) {
		return
	}
	for _, role := range subjobs.Roles(spec) {
		if usesOldDir(role) {
			role.Workdir = newDir
		}
	}
}
