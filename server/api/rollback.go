package api

import (
	"context"
	"crypto/sha256"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serviceupdate"
)

// RollbackService submits the spec of a service's previous revision as an update.
func (s *clusterService) RollbackService(ctx context.Context, req *pb.RollbackServiceRequest) (*pb.SubmitJobResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	job, err := findActiveService(ctx, st, req.GetJobId())
	if err != nil {
		return nil, err
	}
	key := ""
	if req.RequestId != "" { // the key must not match the key of the update that it reverts
		key = fmt.Sprintf("rollback-%.16x", sha256.Sum256([]byte(job.Id+"/"+req.RequestId)))
	}
	if _, seen := state.FindUserRequest(st, callerUserID(ctx), key); seen != nil {
		return &pb.SubmitJobResponse{JobId: seen.JobId, Index: seen.Index, Revision: seen.Revision, RepeatedRequest: true}, nil
	}
	cluster := handlerClient{s}
	spec, err := serviceupdate.PreviousSpec(ctx, cluster, job.Id)
	if err != nil {
		return nil, err
	}
	downtime, err := serviceupdate.PredictDowntime(ctx, cluster, job.Id, spec)
	if err != nil {
		return nil, err
	}
	if downtime.NeedsConsent() && !req.StopFirst {
		return nil, downtimeError(downtime)
	}
	update := &pb.SubmitJobRequest{RequestId: key, Spec: spec, Update: true, StopFirst: req.StopFirst, AllowFewerReplicas: req.AllowFewerReplicas}
	resp, err := s.commitJob(ctx, update)
	if err != nil || !req.StopFirst {
		return resp, err
	}
	return resp, serviceupdate.AcceptDowntime(ctx, cluster, resp)
}

// downtimeError returns the error for a rollback whose downtime the caller has not accepted.
func downtimeError(d *serviceupdate.Downtime) error {
	if err := d.BlockedError(); err != nil {
		return err
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", d.Warning()).
		Hint("no changes were made; to accept the downtime, set stop_first").At("stop_first", 0)
}

// handlerClient implements serviceupdate.Cluster on the leader. Each handler checks the caller's
// rights on the job.
type handlerClient struct{ s *clusterService }

func (c handlerClient) GetJob(ctx context.Context, req *pb.GetJobRequest, _ ...grpc.CallOption) (*pb.JobView, error) {
	return c.s.GetJob(ctx, req)
}

func (c handlerClient) PlanJob(ctx context.Context, req *pb.PlanJobRequest, _ ...grpc.CallOption) (*pb.PlanJobResponse, error) {
	return c.s.PlanJob(ctx, req)
}

func (c handlerClient) StopJob(ctx context.Context, req *pb.StopJobRequest, _ ...grpc.CallOption) (*pb.StopJobResponse, error) {
	return c.s.StopJob(ctx, req)
}

// rollbackCommand returns the command that rolls a service back, if a rollout is in progress and
// spec equals the previous revision's spec. Otherwise it returns nil, and spec is a normal update.
// The command keeps the old replicas instead of restarting them.
func rollbackCommand(st *state.State, spec *pb.JobSpec, user string) *pb.ChangeReplicas {
	job := st.UnfinishedJobByName(state.JobQueue(spec), spec.GetName())
	v := job.GetServing()
	if !state.IsService(job) || job.State != pb.JobState_JOB_STATE_RUNNING || v.GetPrevious() == nil || v.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE {
		return nil
	}
	before := proto.CloneOf(v.Previous)
	before.Service.ReplicasMin, before.Service.ReplicasMax = job.Spec.Service.ReplicasMin, job.Spec.Service.ReplicasMax
	if !proto.Equal(before, spec) {
		return nil
	}
	return &pb.ChangeReplicas{JobId: job.Id, Revision: v.Revision, Replicas: -1, Back: true, Reason: user + " rolled back to the previous revision"}
}
