package cli

import (
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func (a *app) rollbackCommand() *cobra.Command {
	o := &serveFlags{}
	cmd := &cobra.Command{
		Use: "rollback SERVICE", Short: "Roll back a service to its previous revision", Args: requireArgCount(1, 1, "one service"), Example: "  llmos rollback chat",
		Long: `Roll back a service to the revision that ran before the last "llmos serve" update.

If the update is still in progress, llmos keeps the old replicas and removes the new replicas. If
the update is complete, llmos replaces the replicas in a rolling update. In-flight requests finish
before a replica stops.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.openSession(cmd.Context(), &o.conn)
			if err != nil {
				return err
			}
			defer s.close()
			ctx, cancel := context.WithTimeout(cmd.Context(), o.conn.timeout)
			defer cancel()
			spec, err := fetchPreviousServiceSpec(ctx, s, args[0])
			if err != nil {
				return s.diagnoseError(err)
			}
			return a.deployServiceRevision(cmd.Context(), s, o, &submission{specs: []*pb.JobSpec{spec}}, proto.CloneOf(spec))
		},
	}
	o.addFlags(cmd)
	return cmd
}

// fetchPreviousServiceSpec returns the spec of a service's previous revision.
func fetchPreviousServiceSpec(ctx context.Context, c serviceQuerier, name string) (*pb.JobSpec, error) {
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: name})
	if err != nil {
		return nil, err
	}
	job := view.GetJob()
	refuse := func(format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, format, args...)
	}
	v := job.GetServing()
	switch {
	case job.GetSpec().GetService() == nil || v == nil:
		return nil, refuse("%s is no service, and has no versions", job.GetId()).Hint("llmos run --again %s runs a job again", job.GetId())
	case client.Finished(job.State):
		return nil, refuse("the service %s has ended", job.Id).Hint("llmos serve starts it again")
	case v.Previous == nil && v.FailedRevision > 0:
		return nil, refuse("there is no version of %s to go back to: revision %d was taken back, and the one before it answers", job.Id, v.FailedRevision).
			Hint("llmos serve FILE gives it another one")
	case v.Previous == nil:
		return nil, refuse("there is no version of %s to go back to: it has had only one", job.Id).Hint("llmos serve FILE gives it another one")
	case view.EnvHidden:
		return nil, refuse("the environment of %s is for its owner and operators alone, and it would not be the same without", job.Id).Hint("ask its owner to go back")
	}
	spec := proto.CloneOf(v.Previous)
	spec.Service.ReplicasMin, spec.Service.ReplicasMax = 0, 0 // keep the current replica range
	return spec, nil
}
