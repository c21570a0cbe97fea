package api

import (
	"context"
	"fmt"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// Resume reports the condition of a restored cluster. Depending on req, it then does nothing more,
// stops orphaned tasks, or resumes the cluster.
func (s *recoveryService) Resume(ctx context.Context, req *pb.ResumeRequest) (*pb.ResumeResponse, error) {
	now, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	out := buildResumeReport(now, s.server.IsNodeConnected)
	switch {
	case req.GetLook():
		s.listQuarantines(ctx, now, out)
		return out, nil
	case req.GetStopStrays():
		return out, s.proposeClusterChange(ctx, &pb.ChangeCluster{StopStrays: true})
	}
	return out, s.proposeClusterChange(ctx, &pb.ChangeCluster{Resume: true})
}

// buildResumeReport compares the tasks that were running at the time of the backup with the nodes'
// reports since the restore.
func buildResumeReport(s *state.State, connected func(node string) bool) *pb.ResumeResponse {
	out := &pb.ResumeResponse{Generation: compat.ClusterGeneration(s.Cluster()).Number, Paused: s.Cluster().GetPaused()}
	jobs := map[string]*pb.ResumedJob{}
	for n := range s.Nodes() {
		isConnected := connected(n.Id)
		if !isConnected {
			out.Silent = append(out.Silent, n.Name)
		}
		for _, orphan := range n.Strays {
			out.Strays = append(out.Strays, &pb.NodeStray{Node: n.Name, TaskId: orphan.TaskId, Devices: orphan.DeviceIds})
		}
		for t := range s.NodeTasks(n.Id) {
			j := jobs[t.JobId]
			if j == nil {
				j = &pb.ResumedJob{JobId: t.JobId}
				jobs[t.JobId] = j
			}
			switch {
			case !isConnected:
				j.Unknown++
			case t.State == pb.TaskState_TASK_STATE_RUNNING:
				j.Running++
			}
		}
	}
	for j := range s.UnfinishedJobs() {
		if state.IsParentJob(j) {
			continue
		}
		entry := jobs[j.Id]
		attempt := s.Attempt(j.Id, j.Epoch)
		if entry == nil && attempt == nil && j.SavedMs == 0 {
			continue // the job was pending at backup time
		}
		if entry == nil {
			entry = &pb.ResumedJob{JobId: j.Id}
		}
		entry.Tasks = attempt.GetWorldSize()
		if j.SavedMs > 0 {
			entry.SavedStep = new(j.SavedStep)
		}
		out.Jobs = append(out.Jobs, entry)
	}
	for v := range s.ArtifactVersions("") {
		if v.Adopted && len(out.AdoptedArtifacts) < maxListedContent {
			out.AdoptedArtifacts = append(out.AdoptedArtifacts, fmt.Sprintf("%s@%d", v.Artifact, v.Version))
		}
	}
	return out
}
