package shellcmd

import (
	"context"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/cmd/llmos/cli/runcmd"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/volumes"
)

// This file reads what a node has stored about a workspace next to the user's files.

// maxSettingsBytes exceeds the size of every job spec.
const maxSettingsBytes = 16 << 20

// getWorkspaceVolume returns the volume that a name means for the user. If a restored cluster has adopted the
// volume from a node, the workspace's settings come from the stored files.
func getWorkspaceVolume(ctx context.Context, s *clibase.Session, f *workspaceFlags, name, queue string) (*pb.VolumeView, error) {
	view, index, err := datacmd.GetVolume(ctx, s, f.run.Conn.Timeout, name, queue)
	if err != nil {
		return nil, err
	}
	v := view.Volume
	if v.Workspace != nil || !v.Definition.Personal || isUnusedVolume(view) {
		return view, nil
	}
	data, found, err := readVolumeFile(ctx, s, view, index, taskconventions.VolumeWorkspaceFile)
	if err != nil {
		return nil, fmt.Errorf("cannot read the settings of workspace %s: %w", name, err)
	}
	spec := &pb.JobSpec{}
	isValid := found && proto.Unmarshal(data, spec) == nil && len(spec.Roles) == 1
	if isValid && runcmd.HomeVolumeOf(spec).GetId() == v.Definition.Id {
		v.Workspace = spec
	}
	return view, nil
}

// isUnusedVolume reports whether no task has ever had a volume.
func isUnusedVolume(view *pb.VolumeView) bool {
	v := view.Volume
	if v.NodeId != "" || v.Lease != v.Version || view.Status == pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED {
		return false
	}
	for _, version := range view.Versions {
		if version.Adopted || version.CreatedMs != v.CreatedMs {
			return false
		}
	}
	return true
}

// readVolumeFile reads a file in the top directory of a volume's current version.
func readVolumeFile(ctx context.Context, s *clibase.Session, view *pb.VolumeView, index uint64, name string) ([]byte, bool, error) {
	if view.Volume.Version == 0 {
		return nil, false, nil
	}
	version, err := volumes.SelectVersion(view, view.Volume.Version)
	if err != nil {
		return nil, false, err
	}
	tree, err := datacmd.OpenVolumeVersion(ctx, s, version, index)
	if err != nil {
		return nil, false, err
	}
	file := tree.Sub(name)
	if file == nil {
		return nil, false, nil
	}
	data, err := io.ReadAll(io.LimitReader(file.Entries[0].Open(), maxSettingsBytes))
	return data, true, err
}
