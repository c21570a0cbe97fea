package api

import (
	"context"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// ScaleService sets the minimum and maximum replica count of a service. The leader chooses the
// count within that range according to load.
func (s *clusterService) ScaleService(ctx context.Context, req *pb.ScaleServiceRequest) (*pb.ScaleServiceResponse, error) {
	low, high := req.GetReplicasMin(), req.GetReplicasMax()
	if low < 0 || high < 1 || low > high || high > limits.Replicas {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid replica range %d..%d", low, high).
			Hint("use a number such as 2, or a range such as 1..8; the limit is %d", limits.Replicas).At("replicas", 0)
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	job, err := findActiveService(ctx, st, req.GetJobId())
	if err != nil {
		return nil, err
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_ScaleService{ScaleService: &pb.ScaleService{
		JobId: job.Id, ReplicasMin: low, ReplicasMax: high, User: callerUserID(ctx),
	}}})
	if err != nil {
		return nil, err
	}
	s.log.Info("service scaled", "job", job.Id, "least", low, "most", high, "user", callerUserID(ctx))
	return &pb.ScaleServiceResponse{JobId: job.Id, Index: res.Index}, nil
}

// findActiveService returns the named service if it has not ended and the caller may manage it.
func findActiveService(ctx context.Context, st *state.State, name string) (*pb.Job, error) {
	job, err := auth.FindAuthorizedJob(ctx, st, name, access.ManageJobs)
	switch {
	case err != nil:
		return nil, err
	case state.IsReplica(job):
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is a replica of service %s, not a service", job.Id, job.Parent).Hint("specify the service instead").At("job_id", 0)
	case !state.IsService(job):
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is a batch job, not a service", job.Id).
			Hint("set the number of tasks of a batch job in its job file, such as count: 2..8").At("job_id", 0)
	case state.IsJobFinished(job.State):
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "service %s is no longer running", job.Id).Hint("start the service again with llmos serve").At("job_id", 0)
	}
	return job, nil
}

// replicaViews returns the unfinished replicas of a service, ordered by replica number.
func (s *clusterService) replicaViews(st *state.State, service *pb.Job) (out []*pb.ReplicaView) {
	for job := range st.Replicas(service.Id) {
		v := &pb.ReplicaView{JobId: job.Id, State: job.State, Status: job.Replica, Epoch: job.Epoch, Reason: job.GetReplica().GetReason()}
		if job.State == pb.JobState_JOB_STATE_PENDING {
			v.Reason = s.pendingExplanation(job).GetReason()
		}
		for task := range st.JobTasks(job.Id, job.Epoch) {
			v.NodeIds = append(v.NodeIds, task.NodeId)
		}
		out = append(out, v)
	}
	return out
}

// replicaAsBatchSpec converts a service spec to the batch spec of one replica, for planning. Other
// specs are returned unchanged.
func replicaAsBatchSpec(spec *pb.JobSpec) *pb.JobSpec {
	if spec.GetKind() != pb.JobKind_JOB_KIND_SERVICE {
		return spec
	}
	one := proto.CloneOf(spec)
	one.Kind, one.Service = pb.JobKind_JOB_KIND_BATCH, nil
	return one
}
