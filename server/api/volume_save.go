package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// SaveVolume requests a version of a volume, or returns the progress of an earlier request.
func (s *clusterService) SaveVolume(ctx context.Context, req *pb.SaveVolumeRequest) (*pb.SaveVolumeResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	v, err := findVolumeToSave(ctx, st, req)
	if err != nil {
		return nil, err
	}
	if req.Request != 0 {
		return progressOfSave(st, v, req.Request, time.Now())
	}
	save := &pb.ChangeVolume_Save{Save: &pb.VolumeSave{IntervalMs: req.IntervalMs}}
	res, err := s.changeVolume(ctx, &pb.ChangeVolume{VolumeId: v.Definition.Id, Change: save})
	if err != nil {
		return nil, err
	}
	if st, err = s.waitForStateIndex(ctx, res.Index); err != nil {
		return nil, err
	}
	if v = st.Volume(res.VolumeId); v == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the volume was removed in the meantime")
	}
	return progressOfSave(st, v, v.SavesRequested, time.Now())
}

// findTaskVolume returns a volume that a task mounts.
func findTaskVolume(st *state.State, taskID string, req *pb.SaveVolumeRequest) (*pb.Volume, error) {
	if req.GetIntervalMs() != 0 {
		return nil, permissionDenied("a task cannot change the interval of a volume").Hint("run the command outside the task")
	}
	job := st.Job(st.Task(taskID).GetJobId())
	for _, m := range state.VolumeMounts(job.GetSpec()) {
		if v := st.Volume(m.Id); v != nil && (req.GetName() == m.Name || req.GetName() == m.Id) {
			return v, nil
		}
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s does not mount the volume %s",
		job.GetId(), fault.Quoted(req.GetName())).
		Hint("a task can save only its own volumes").At("name", 0)
}

func findVolumeToSave(ctx context.Context, st *state.State, req *pb.SaveVolumeRequest) (*pb.Volume, error) {
	caller := auth.FromContext(ctx)
	if caller.TaskID() != "" {
		return findTaskVolume(st, caller.TaskID(), req)
	}
	v, err := findVolume(ctx, st, req.GetName(), req.GetQueue())
	if err != nil {
		return nil, err
	}
	d := v.Definition
	switch user := caller.UserRecord(); {
	case access.CanManageVolume(user, d):
	case req.IntervalMs != 0:
		return nil, permissionDenied("only its creator or an operator of queue %s can change volume %s", d.Queue, d.Name)
	case !access.CanUseVolume(user, d):
		return nil, permissionDenied("only the members of queue %s can save volume %s", d.Queue, d.Name)
	}
	return v, nil
}

// progressOfSave returns an error if the request cannot succeed without a user's help.
func progressOfSave(st *state.State, v *pb.Volume, request uint64, now time.Time) (*pb.SaveVolumeResponse, error) {
	why := state.ExplainFailedSave(v)
	isAnswered := v.SavesAnswered >= request
	switch state.StatusOfVolume(st, v) {
	case pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED, pb.VolumeStatus_VOLUME_STATUS_UNREACHABLE, pb.VolumeStatus_VOLUME_STATUS_UNSTORED:
		why = state.ExplainVolume(st, v)
		isAnswered = true
	}
	resp := &pb.SaveVolumeResponse{Request: request}
	switch {
	case request > v.SavesRequested:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "volume %s has no request %d", v.Definition.Name, request).
			Hint("to make a new request, omit the number").At("request", 0)
	case !isAnswered:
		resp.Reason = fmt.Sprintf("node %s is storing volume %s", st.Node(v.NodeId).GetName(), v.Definition.Name)
		return resp, nil
	case why != nil:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", why.Reason).Hint("%s", why.Remedy)
	}
	resp.Done = v.Version == 0
	var waiting *pb.ArtifactVersion // the oldest version that would answer the request
	// Frequent versions may never let the current one get its copies, so each version since the request counts.
	for _, version := range state.VolumeLine(v, st.VolumeVersions(v)) {
		switch {
		case version.Version != v.Version && version.Volume.SaveRequest < request:
		case version.Volume.HadCopies:
			return &pb.SaveVolumeResponse{Request: request, Version: version.Version, Done: true}, nil
		default:
			waiting = version
		}
	}
	if waiting == nil {
		return resp, nil
	}
	if cause := whyNoSecondCopy(st, v, waiting, now); cause != "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "version %d of volume %s is stored on only one node, because %s",
			waiting.Version, v.Definition.Name, cause).
			Hint("llmos keeps trying; to check the nodes and their disks, run: llmos nodes")
	}
	resp.Reason = "volume " + v.Definition.Name + " is stored on one node, and is waiting for its second copy"
	return resp, nil
}

// A request waits for a second copy as long as a slow link would need.
const (
	minSecondCopyTime       = 2 * time.Minute
	minCopiedBytesPerSecond = 4 << 20
)

// whyNoSecondCopy returns "" while a version of v can be expected to get its second copy.
func whyNoSecondCopy(st *state.State, v *pb.Volume, version *pb.ArtifactVersion, now time.Time) string {
	limit := minSecondCopyTime + time.Duration(version.Volume.UsedBytes/minCopiedBytesPerSecond)*time.Second
	takenMS := version.CreatedMs
	if version.Version == v.Version {
		takenMS = v.StoredMs
	}
	if now.Sub(time.UnixMilli(takenMS)) > limit {
		return "no other node has finished a copy within " + limit.String()
	}
	for n := range st.Nodes() {
		if state.IsNodeInService(n) && n.Unfit == "" && !slices.Contains(version.NodeIds, n.Id) {
			return ""
		}
	}
	return "all other nodes are unreachable, drained or unfit"
}
