package api

import (
	"context"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/auth"
	"llmos/server/jobspec"
)

// explainServedVersions adds the artifact versions of a service's ready replicas to x. During a
// rollout, those versions can differ from the versions in the service's spec.
func explainServedVersions(ctx context.Context, st *state.State, service *pb.Job, x *pb.Explanation) {
	var versions []string
	for replica := range st.ActiveChildren(service.Id) {
		if !replica.Replica.GetReady() || replica.Replica.RetireMs > 0 {
			continue
		}
		for _, ref := range servedVersions(replica) {
			if text := describeVersionOrigin(ctx, st, ref); !slices.Contains(versions, text) {
				versions = append(versions, text)
			}
		}
	}
	if len(versions) > 0 {
		x.Reason += "; serving " + strings.Join(versions, " and ")
	}
}

// servedVersions returns the weights that a replica has loaded, or else the replica's data inputs.
func servedVersions(replica *pb.Job) (refs []*pb.ArtifactRef) {
	if loaded := replica.Replica.GetWeights().GetLoaded().GetContent(); loaded != nil {
		return []*pb.ArtifactRef{loaded}
	}
	for _, role := range replica.Spec.GetRoles() {
		for _, in := range role.Inputs {
			if in.Use == pb.InputUse_INPUT_USE_UNSPECIFIED && in.Path != taskconventions.WorkspaceInput {
				refs = append(refs, in.Artifact)
			}
		}
	}
	return refs
}

// describeVersionOrigin names a version, and adds its origin if the caller may see the artifact.
func describeVersionOrigin(ctx context.Context, st *state.State, ref *pb.ArtifactRef) string {
	name := jobspec.FormatArtifact(&pb.ArtifactRef{Name: ref.GetName(), Version: ref.GetVersion()})
	if _, err := auth.FindVisibleArtifact(ctx, st, ref.GetName()); err != nil {
		return name
	}
	switch v := st.ArtifactVersion(ref.Name, ref.Version); {
	case v.GetJobId() != "":
		return name + " from job " + v.JobId
	case v.GetSource() != "":
		return name + " from " + strings.TrimPrefix(v.Source, importsource.VerifiedPrefix)
	}
	return name
}
