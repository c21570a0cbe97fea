package cli

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/submit"
	pb "llmos/proto/llmos/v1"
)

// resubmitJob implements `llmos run --again`. It submits the spec of an earlier job, modified by
// the flags.
func (a *app) resubmitJob(cmd *cobra.Command, r *runFlags) error {
	if err := rejectFlags(cmd.Flags(), "with --again, which keeps the earlier job's environment", "submit the command or the job file again with --no-environment", "no-environment"); err != nil {
		return err
	}
	if err := rejectFlags(cmd.Flags(), "with --again, which keeps the earlier job's code and dependencies", "submit the command or the job file again", projectFlagNames...); err != nil {
		return err
	}
	if err := rejectFlags(cmd.Flags(), "with --again, which keeps the earlier job's inputs", "submit the command or the job file again", "input"); err != nil {
		return err
	}
	s, err := a.openSession(cmd.Context(), &r.conn)
	if err != nil {
		return err
	}
	defer s.close()
	ctx, cancel := context.WithTimeout(cmd.Context(), r.conn.timeout)
	defer cancel()
	spec, err := submit.BuildRerunSpec(ctx, s, r.again, a.now())
	if err != nil {
		return s.diagnoseError(err)
	}
	b := &submission{specs: []*pb.JobSpec{spec}}
	if err := a.applyFlagsToRerunSpec(cmd.Flags(), &r.spec, spec); err != nil {
		return err
	}
	if cmd.Flags().Changed("after") && slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return len(r.Inputs) > 0 }) {
		if err := submit.UnpinUpstreamInputs(ctx, s, spec); err != nil {
			return s.diagnoseError(err)
		}
	}
	if err := r.validateWaitFlags(b); err != nil {
		return err
	}
	return a.submitAll(cmd.Context(), s, r, b)
}

// applyFlagsToRerunSpec applies the flags that the user set to the spec of an earlier job.
func (a *app) applyFlagsToRerunSpec(set changedFlags, flags *specFlags, spec *pb.JobSpec) error {
	role, errs, err := a.roleFromFlags(set, flags)
	if err != nil {
		return err
	}
	if err := submit.ApplyRoleOverrides(spec, role, set.Changed); err != nil {
		return err
	}
	return validateSpec(spec, append(errs, flags.overrideSpec(a, set, spec)...))
}
