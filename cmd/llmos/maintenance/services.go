package maintenance

import (
	"context"
	"fmt"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// waitForServices waits until the services that had replicas on n are as ready as before its drain.
func (r *run) waitForServices(ctx context.Context, n *pb.Node, before []*pb.ServiceOnNode) error {
	ctx, cancel := context.WithTimeout(ctx, r.NodeTimeout)
	defer cancel()
	return r.poll(ctx, n, func() (string, error) {
		for _, service := range before {
			if problem, err := r.serviceProblem(ctx, service); problem != "" || err != nil {
				return problem, err
			}
		}
		return "", nil
	})
}

func (r *run) serviceProblem(ctx context.Context, before *pb.ServiceOnNode) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, r.CallTimeout)
	defer cancel()
	view, err := r.api.GetJob(ctx, &pb.GetJobRequest{JobId: before.JobId})
	switch {
	case isTemporary(err):
		return serversUnreachable, nil
	case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND:
		return "", nil
	case err != nil:
		return "", err
	case client.Finished(view.Job.State) || view.Job.StopRequested:
		return "", nil
	}
	ready := int32(0)
	for _, replica := range view.Replicas {
		if replica.Status.GetReady() && replica.Status.RetireMs == 0 {
			ready++
		}
	}
	if wanted := min(before.Ready, view.Job.Serving.GetReplicas()); ready < wanted {
		return fmt.Sprintf("service %s has %d of %d replicas ready", before.JobId, ready, wanted), nil
	}
	return "", nil
}
