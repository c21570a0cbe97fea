package api

import (
	"cmp"
	"context"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/auth"
)

// CreateVolume creates an empty volume, or one with files that the caller has uploaded.
func (s *clusterService) CreateVolume(ctx context.Context, req *pb.CreateVolumeRequest) (*pb.VolumeView, error) {
	queue, err := auth.ResolveActingQueue(ctx, req.GetQueue(), access.UseData)
	if err != nil {
		return nil, err
	}
	create := &pb.NewVolume{Definition: &pb.VolumeDefinition{
		Name:       req.Name,
		Queue:      queue,
		Personal:   req.Personal,
		LimitBytes: cmp.Or(req.LimitBytes, taskconventions.DefaultVolumeLimit),
	}}
	if req.Personal && auth.FromContext(ctx).UserRecord().Limit().GetOtherAuthor() {
		return nil, permissionDenied("a job that another user wrote cannot create a personal volume")
	}
	if len(req.ManifestSha256) > 0 {
		node, stat, err := s.statUploadedContent(ctx, &pb.PublishArtifactRequest{NodeId: req.NodeId, ManifestSha256: req.ManifestSha256},
			queue)
		if err != nil {
			return nil, err
		}
		create.Content = &pb.ArtifactVersion{
			ManifestSha256: req.ManifestSha256,
			ContentName:    stat.Name,
			SizeBytes:      stat.SizeBytes,
			Files:          stat.Files,
			NodeIds:        []string{node.Id},
		}
	}
	return s.changeVolumeAndView(ctx, &pb.ChangeVolume{Change: &pb.ChangeVolume_Create{Create: create}})
}

// ListVolumes returns the volumes that the caller may see.
func (s *clusterService) ListVolumes(ctx context.Context, req *pb.ListVolumesRequest) (*pb.ListVolumesResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.ListVolumesResponse{Index: st.Index()}
	users := access.NewTable(st)
	if req.GetName() != "" {
		v, err := findVolume(ctx, st, req.Name, req.Queue)
		if err != nil {
			return nil, err
		}
		view := newVolumeView(st, users, v)
		if user := auth.FromContext(ctx).UserRecord(); v.Definition.Owner == user.ID && access.CanUseVolume(user, v.Definition) {
			view.Volume.Workspace = v.Workspace
		}
		resp.Volumes = append(resp.Volumes, view)
		return resp, nil
	}
	limit, err := pageSize(req.GetLimit())
	if err != nil {
		return nil, err
	}
	for v := range st.VolumesAfter(req.After) {
		if !state.IsQueueWithin(v.Definition.Queue, req.Queue) || !access.CanListVolume(auth.FromContext(ctx).UserRecord(), v.Definition) {
			continue
		}
		if resp.More = len(resp.Volumes) == limit; resp.More {
			break
		}
		resp.Volumes = append(resp.Volumes, newVolumeView(st, users, v))
	}
	return resp, nil
}

// newVolumeView omits Volume.workspace, which has the environment variables of a job.
func newVolumeView(st *state.State, users *access.Table, v *pb.Volume) *pb.VolumeView {
	view := &pb.VolumeView{
		Volume:    state.CopyVolume(v),
		Status:    state.StatusOfVolume(st, v),
		NodeName:  st.Node(v.NodeId).GetName(),
		Versions:  slices.Collect(st.ArtifactVersionsBefore(taskconventions.VolumeArtifact(v.Definition.Id), 0)),
		OwnerName: users.UserName(v.Definition.Owner),
	}
	view.Volume.Workspace = nil
	protected, protectedMS := state.ProtectedVolumeVersion(st, v)
	view.ProtectedVersion = protected.GetVersion()
	view.ProtectedMs = protectedMS
	why := state.ExplainVolume(st, v)
	if view.Status == pb.VolumeStatus_VOLUME_STATUS_IN_USE {
		why = cmp.Or(state.ExplainFailedSave(v), why)
	}
	view.Reason = why.GetReason()
	view.Remedy = why.GetRemedy()
	return view
}

// findVolume resolves a name or an ID. A hidden volume produces the same error as a missing volume.
func findVolume(ctx context.Context, st *state.State, name, queue string) (*pb.Volume, error) {
	user := auth.FromContext(ctx).UserRecord()
	v := st.Volume(name)
	if v == nil {
		queue = cmp.Or(queue, access.DefaultQueueFor(user, access.UseData))
		v = st.FindVolume(name, queue, callerUserID(ctx))
	}
	if v == nil || !access.CanListVolume(user, v.Definition) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no volume %s", fault.Quoted(name)).
			Hint("to list the volumes, run: llmos volume ls; select another queue with --queue, and another user's volume by its ID").At("name", 0)
	}
	return v, nil
}

// findManagedVolume is like findVolume for a volume that the caller wants to change.
func (s *clusterService) findManagedVolume(ctx context.Context, name, queue string) (*state.State, *pb.Volume, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, nil, err
	}
	v, err := findVolume(ctx, st, name, queue)
	if err != nil {
		return nil, nil, err
	}
	if d := v.Definition; !access.CanManageVolume(auth.FromContext(ctx).UserRecord(), d) {
		return nil, nil, permissionDenied("only its creator or an operator of queue %s can change volume %s", d.Queue, d.Name).
			Hint("ask %s or an operator", access.NewTable(st).UserName(d.Owner))
	}
	return st, v, nil
}

// ResizeVolume changes the size limit of a volume.
func (s *clusterService) ResizeVolume(ctx context.Context, req *pb.ResizeVolumeRequest) (*pb.VolumeView, error) {
	_, v, err := s.findManagedVolume(ctx, req.GetName(), req.GetQueue())
	if err != nil {
		return nil, err
	}
	return s.changeVolumeAndView(ctx, &pb.ChangeVolume{VolumeId: v.Definition.Id,
		Change: &pb.ChangeVolume_LimitBytes{LimitBytes: req.LimitBytes}})
}

// RecoverVolume plans the recovery of a volume, or applies a confirmed plan.
func (s *clusterService) RecoverVolume(ctx context.Context, req *pb.RecoverVolumeRequest) (*pb.RecoverVolumeResponse, error) {
	st, v, err := s.findManagedVolume(ctx, req.GetName(), req.GetQueue())
	if err != nil {
		return nil, err
	}
	if req.Confirm == nil && req.Version == 0 {
		if st, err = s.adoptStoredVersions(ctx, st, v); err != nil {
			return nil, err
		}
		if v = st.Volume(v.Definition.Id); v == nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the volume was removed in the meantime")
		}
	}
	resp := &pb.RecoverVolumeResponse{Plan: req.Confirm, Volume: newVolumeView(st, access.NewTable(st), v)}
	if req.Confirm != nil {
		_, err := s.changeVolume(ctx, &pb.ChangeVolume{VolumeId: v.Definition.Id, Change: &pb.ChangeVolume_Recover{Recover: req.Confirm}})
		if err != nil {
			return nil, err
		}
		return resp, nil
	}
	plan, f := state.PlanVolumeRecovery(st, v, req.Version)
	if f != nil {
		return nil, fault.Of(f)
	}
	resp.Plan = plan
	return resp, nil
}

// RemoveVolume deletes a volume, or a version other than the current one.
func (s *clusterService) RemoveVolume(ctx context.Context, req *pb.RemoveVolumeRequest) (*pb.RemoveVolumeResponse, error) {
	_, v, err := s.findManagedVolume(ctx, req.GetName(), req.GetQueue())
	if err != nil {
		return nil, err
	}
	change := &pb.ChangeVolume{VolumeId: v.Definition.Id, Change: &pb.ChangeVolume_Remove{Remove: true}}
	if req.Version != 0 {
		change.Change = &pb.ChangeVolume_RemoveVersion{RemoveVersion: req.Version}
	}
	res, err := s.changeVolume(ctx, change)
	if err != nil {
		return nil, err
	}
	return &pb.RemoveVolumeResponse{Index: res.Index}, nil
}

func (s *clusterService) changeVolume(ctx context.Context, change *pb.ChangeVolume) (*pb.Result, error) {
	change.User = callerUserID(ctx)
	return s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_ChangeVolume{ChangeVolume: change}})
}

func (s *clusterService) changeVolumeAndView(ctx context.Context, change *pb.ChangeVolume) (*pb.VolumeView, error) {
	res, err := s.changeVolume(ctx, change)
	if err != nil {
		return nil, err
	}
	st, err := s.waitForStateIndex(ctx, res.Index)
	if err != nil {
		return nil, err
	}
	v := st.Volume(res.VolumeId)
	if v == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the volume was removed in the meantime")
	}
	return newVolumeView(st, access.NewTable(st), v), nil
}

// findReadableVolumeVersion returns the content that req names by the artifact of a volume.
func findReadableVolumeVersion(ctx context.Context, st *state.State, req *pb.ReadContentRequest) (*readableContent, error) {
	v, err := findVolume(ctx, st, state.PurposeOf(st, req.Artifact.Name).VolumeId, "")
	if err != nil {
		return nil, err
	}
	d := v.Definition
	p := auth.FromContext(ctx)
	if !access.CanUseVolume(p.UserRecord(), d) {
		return nil, permissionDenied("only the members of queue %s can read volume %s", d.Queue, d.Name)
	}
	// The check is repeated while the call's stream is open.
	if err := p.RequirePermission(access.UseData, access.QueueForReading(p.UserRecord(), &pb.Artifact{Queue: d.Queue}), ""); err != nil {
		return nil, err
	}
	version := state.VolumeVersion(st, v, req.Artifact.Version)
	if version == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "volume %s has no version %d", d.Name, req.Artifact.Version).
			Hint("the version may have left the history; to list the versions, run: llmos volume ls %s", d.Name)
	}
	unreachable := fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no reachable node stores version %d of volume %s", version.Version,
		d.Name).
		Hint("wait for a node that stores this version to come back online")
	if state.HasManagedCopy(version) {
		unreachable = unreachable.Hint("to fetch the current version from the store, run a job that mounts the volume")
	}
	return &readableContent{digest: version.ManifestSha256, nodeIDs: version.NodeIds, unreachable: unreachable}, nil
}
