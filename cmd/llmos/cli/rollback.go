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
		return nil, refuse("%s is not a service, so there is no revision to roll back to", job.GetId()).Hint("to rerun the job, run: llmos run --again %s", job.GetId())
	case client.Finished(job.State):
		return nil, refuse("service %s is no longer running", job.Id).Hint("to deploy the service again, run: llmos serve FILE")
	case v.Previous == nil && v.FailedRevision > 0:
		return nil, refuse("service %s has no revision to roll back to: revision %d was already rolled back, and the previous revision is serving requests", job.Id, v.FailedRevision).
			Hint("to deploy a new revision, run: llmos serve FILE")
	case v.Previous == nil:
		return nil, refuse("cannot roll back service %s: the service has had only one revision", job.Id).Hint("to deploy a new revision, run: llmos serve FILE")
	case view.EnvHidden:
		return nil, refuse("cannot roll back service %s: its environment variables are visible only to its owner and to operators", job.Id).Hint("ask the service's owner to roll back the service")
	}
	spec := proto.CloneOf(v.Previous)
	spec.Service.ReplicasMin, spec.Service.ReplicasMax = 0, 0 // keep the current replica range
	return spec, nil
}
