package api

import (
	"bytes"
	"context"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobreport"
)

// ListCheckpoints returns a job's checkpoints, one per step, newest first.
func (s *clusterService) ListCheckpoints(ctx context.Context, req *pb.ListCheckpointsRequest) (*pb.ListCheckpointsResponse, error) {
	st, err := s.readState(ctx, req.GetStale())
	if err != nil {
		return nil, err
	}
	job, err := auth.FindAuthorizedJob(ctx, st, req.GetJobId(), access.ViewJobs)
	if err != nil {
		return nil, err
	}
	resp := &pb.ListCheckpointsResponse{JobId: job.Id, Index: st.Index(), Store: state.JobStore(st, job.Spec), StoreStatus: job.Store}
	for _, step := range st.SavedSteps(job.Id) {
		resp.Checkpoints = append(resp.Checkpoints, jobreport.BuildCheckpointView(st, &step))
	}
	for _, e := range st.JobEvents(job.Id) {
		if e.Kind == state.EventCheckpointRefused {
			resp.Refused = append(resp.Refused, e)
		}
	}
	return resp, nil
}

// findReadableCheckpoint returns the checkpoint that req names. The caller needs the right to use the
// data of the job's queue.
func findReadableCheckpoint(ctx context.Context, st *state.State, req *pb.ReadContentRequest) (*readableContent, error) {
	job, err := auth.FindAuthorizedJob(ctx, st, req.CheckpointJob, access.ViewJobs)
	if err == nil {
		err = auth.FromContext(ctx).RequirePermission(access.UseData, state.JobQueue(job.Spec), "")
	}
	if err != nil {
		return nil, err
	}
	for _, step := range st.SavedSteps(job.Id) {
		for _, c := range step.Ranks {
			if bytes.Equal(c.ManifestSha256, req.ManifestSha256) {
				onDisk := slices.DeleteFunc(slices.Clone(c.NodeIds), func(id string) bool { return slices.Contains(c.MemoryNodeIds, id) })
				return &readableContent{c.ManifestSha256, onDisk, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no reachable node has step %d of job %s on disk", c.Step, job.Id).
					Hint("use another step; to list the checkpoints, run: llmos checkpoints %s", job.Id)}, nil
			}
		}
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s no longer has this checkpoint", job.Id).Hint("run the command again to get a newer checkpoint")
}
