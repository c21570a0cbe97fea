package submit

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file passes built wheels from one environment build to the next. "Built wheels" in
// agent/envbuild/DESIGN.md explains how a build selects a wheel.

// attachWheels makes a build publish its wheels, and gives the build the wheels of the caller's earlier
// builds. A build works without stored wheels, so attachWheels reports no errors.
func (p *Preparer) attachWheels(ctx context.Context, r *environmentRequest, build *pb.RoleSpec) {
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	name := r.queue() + "/wheels-" + r.options.Owner[:nameDigits]
	output := &pb.OutputSpec{Artifact: name, Path: taskconventions.WheelsDir, KeepMs: taskconventions.SnapshotRetention.Milliseconds()}
	build.Outputs = append(build.Outputs, output)
	ref := &pb.ArtifactRef{Name: name} // the servers select the output of the earlier build
	isWheels := func(out *pb.OutputSpec) bool { return out.Artifact == name }
	if r.earlierBuild == nil || !slices.ContainsFunc(r.earlierBuild.Spec.Roles[0].Outputs, isWheels) {
		ref = p.findWheels(ctx, r, name)
	}
	if ref != nil {
		build.Inputs = append(build.Inputs, &pb.InputSpec{Artifact: ref, Path: taskconventions.WheelsDir})
	}
}

// findWheels returns the caller's newest version of an artifact that has wheels and is not lost, or nil.
func (p *Preparer) findWheels(ctx context.Context, r *environmentRequest, name string) *pb.ArtifactRef {
	// Wheels are executable code, so the servers select them by the rules for an environment.
	found, _ := p.findEnvironment(ctx, r, name)
	if found.GetArtifact() == nil {
		return nil
	}
	list, _ := p.Cluster.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: r.queue()})
	var own *pb.ArtifactVersion
	for _, view := range list.GetArtifacts() {
		for _, v := range view.Versions { // newest first
			if v.Version == found.Artifact.Version {
				own = v
			}
			isOwn := own != nil && v.JobId != "" && v.User == own.User && proto.Equal(v.Origin, own.Origin)
			hasWheels := v.Files > 1 // the other file is the index
			if isOwn && hasWheels && len(v.NodeIds) > 0 {
				return &pb.ArtifactRef{Name: name, Version: v.Version, ManifestSha256: v.ManifestSha256}
			}
		}
	}
	return nil
}

// withoutWheels returns the inputs that determine the result of a build.
func withoutWheels(inputs []*pb.InputSpec) []*pb.InputSpec {
	return slices.DeleteFunc(slices.Clone(inputs), func(in *pb.InputSpec) bool { return in.Path == taskconventions.WheelsDir })
}
