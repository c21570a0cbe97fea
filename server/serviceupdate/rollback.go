package serviceupdate

import (
	"context"

	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// PreviousSpec returns the spec of a service's previous revision.
func PreviousSpec(ctx context.Context, c Querier, name string) (*pb.JobSpec, error) {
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
