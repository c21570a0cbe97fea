package runcmd

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/submit"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// IsInteractiveSpec reports whether a job is a shell or a notebook.
func IsInteractiveSpec(spec *pb.JobSpec) bool {
	return taskconventions.IsInteractive(spec.Roles[0].Command, spec.Roles[0].Ports)
}

// waitUntilFilesAreStored waits for the job with the given ID, if it is a shell or notebook that is stopping.
func waitUntilFilesAreStored(ctx context.Context, a *clibase.App, s *clibase.Session, r *RunFlags, id string) error {
	callCtx, cancel := context.WithTimeout(ctx, r.Conn.Timeout)
	defer cancel()
	view, err := s.GetJob(callCtx, &pb.GetJobRequest{JobId: id}, client.DiscardNotices())
	job := view.GetJob()
	if job.GetState() != pb.JobState_JOB_STATE_STOPPING || !IsInteractiveSpec(job.Spec) {
		return err
	}
	a.Eprintf("waiting for %s to stop and store its files\n", job.Id)
	return s.WatchJob(ctx, job.Id, func(*pb.JobView) error { return nil })
}

// continueFrom makes spec start where the job with the given ID ended. A shell or notebook gets the
// job's files, and a job with checkpoints resumes from them.
func continueFrom(ctx context.Context, a *clibase.App, s *clibase.Session, id string, spec *pb.JobSpec) error {
	if !IsInteractiveSpec(spec) {
		return submit.ContinueFrom(ctx, s, id, spec)
	}
	if spec.Checkpoint != nil {
		if err := submit.ContinueFrom(ctx, s, id, spec); err != nil {
			return err
		}
	}
	role := spec.Roles[0]
	if role.Workdir != "" || HomeVolumeOf(spec) != nil {
		return nil // the files are still in the shared directory or the volume
	}
	files, err := s.CollectFiles(ctx, &pb.CollectFilesRequest{JobId: id, StoredOnly: true})
	if err != nil {
		return err
	}
	a.PrintWarnings(files.Warnings)
	if files.Artifact == nil {
		a.Eprintf("note: the cluster has stored no files that %s wrote; to check its node, run: llmos pull %[1]s\n", id)
		return nil
	}
	removeWrittenFilesInput(role)
	role.Inputs = append(role.Inputs, &pb.InputSpec{Artifact: files.Artifact, Path: taskconventions.WrittenFilesInput})
	return nil
}

func removeWrittenFilesInput(role *pb.RoleSpec) {
	role.Inputs = slices.DeleteFunc(role.Inputs, func(in *pb.InputSpec) bool { return in.Path == taskconventions.WrittenFilesInput })
}

// PrepareInteractiveJob returns the spec that `llmos shell` or `llmos notebook` submits: fresh with
// its code uploaded, or with --continue the earlier job with the program of fresh.
func PrepareInteractiveJob(a *clibase.App, cmd *cobra.Command, s *clibase.Session, r *RunFlags, fresh *pb.JobSpec) (*pb.JobSpec, error) {
	if r.continued == "" {
		p := jobsubmit.NewJobPreparer(a, s, &r.Spec, r.Conn.Timeout)
		p.WaitForBuilds = true
		return fresh, p.PrepareJobs(cmd.Context(), fresh)
	}
	if err := r.rejectFlagsForRerun(cmd); err != nil {
		return nil, err
	}
	spec, _, err := specForRerun(a, cmd, s, r)
	if err != nil {
		return nil, err
	}
	if !IsInteractiveSpec(spec) {
		return nil, clibase.InvalidInputf("job %s is not a shell or a notebook", r.continued).Hint("to resume the job from its checkpoint, run: llmos run --continue %s", r.continued)
	}
	role, program := spec.Roles[0], fresh.Roles[0]
	if cmd.Flags().Changed("idle") || !slices.Equal(role.Ports, program.Ports) {
		role.IdleAfterMs = program.IdleAfterMs
	}
	role.Command, role.Ports = program.Command, program.Ports
	return spec, nil
}

// AddContinueFlag adds the flag --continue to a command that starts an interactive job.
func (r *RunFlags) AddContinueFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&r.continued, "continue", "", "start with the settings and the files of the stopped shell or notebook `JOB`")
}

// HomeVolumeOf returns the volume that is the home directory of a job, or nil.
func HomeVolumeOf(spec *pb.JobSpec) *pb.VolumeMount {
	if volumes := spec.Roles[0].Volumes; len(volumes) > 0 && volumes[0].Project != "" {
		return volumes[0]
	}
	return nil
}
