package jobinput

import (
	"context"
	"slices"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file asks the servers what the name of an input means, and approximates the answer for servers of
// releases that lack ResolveInput.

// SecretPrefix precedes the name of a secret in a ResolveInput request. The response then has one
// build input, which identifies the secret's version. No artifact's name has this prefix.
const SecretPrefix = "secret:"

// ResolveName returns what req means for the user with the ID caller.
func (r *Resolver) ResolveName(ctx context.Context, req *pb.ResolveInputRequest, caller string) (*pb.ResolveInputResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	resp, err := r.API.ResolveInput(ctx, req)
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT { // the kind of an unknown method; ResolveInput has no conflicts
		return resp, err
	}
	list, err := r.API.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: req.Artifact.Name, AsQueue: req.Queue})
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return nil, err
	}
	if req.Use != pb.InputUse_INPUT_USE_ENVIRONMENT {
		if err == nil {
			return &pb.ResolveInputResponse{Artifact: req.Artifact}, nil
		}
		checkpoints, _ := r.API.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: req.Artifact.Name})
		return &pb.ResolveInputResponse{JobId: checkpoints.GetJobId()}, nil
	}
	for _, view := range list.GetArtifacts() {
		i := slices.IndexFunc(view.Versions, func(v *pb.ArtifactVersion) bool { return v.User == caller && len(v.NodeIds) > 0 })
		if i >= 0 && view.Artifact.Queue == req.Queue {
			v := view.Versions[i]
			return &pb.ResolveInputResponse{Artifact: &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256}}, nil
		}
	}
	view, _ := r.API.GetJob(ctx, &pb.GetJobRequest{JobId: jobspec.BuildJobName(req.Artifact.Name)})
	if build := view.GetJob(); build != nil && build.User == caller && !build.Limit.GetOtherAuthor() && !client.Finished(build.State) {
		return &pb.ResolveInputResponse{JobId: build.Id}, nil
	}
	return &pb.ResolveInputResponse{}, nil
}
