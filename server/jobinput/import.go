package jobinput

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// This file imports hf:// and s3:// inputs.

// newInputFetch returns the request that imports url for a role. The hub's address and token come from the
// same role, so that a token never goes to a hub that only another role names.
func (r *Resolver) newInputFetch(spec *pb.JobSpec, role *pb.RoleSpec, queue string, m jobspec.Import) *pb.FetchContentRequest {
	fetch := &pb.FetchContentRequest{Url: m.URL, AsQueue: queue, AsInput: true}
	if !importsource.IsHub(m.URL) {
		return fetch
	}
	isToken := func(use *pb.SecretUse) bool { return use.Name == importsource.TokenSecret }
	for _, other := range spec.Roles {
		if i := slices.IndexFunc(other.Secrets, isToken); i >= 0 && slices.Contains(other.Inputs, m.Input) {
			role, fetch.Secret = other, other.Secrets[i].Secret
			break
		}
	}
	fetch.HubEndpoint = cmp.Or(role.Env[importsource.EndpointEnv], r.HubEndpoint)
	return fetch
}

// importInput returns the artifact version with the current content of a URL. It imports the content if the
// queue has no such version. In a dry run, it returns nil instead.
func (r *Resolver) importInput(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, queue string, m jobspec.Import) (ref *pb.ArtifactRef, err error) {
	fetch, name := r.newInputFetch(spec, role, queue, m), jobspec.QueueArtifactName(queue, m.Input.Artifact.Name)
	key := fmt.Sprint(fetch)
	if ref, done := r.imported[key]; done {
		return &pb.ArtifactRef{Name: ref.Name, Version: ref.Version, ManifestSha256: ref.ManifestSha256}, nil
	}
	remote, err := r.resolveImport(ctx, name, fetch)
	if err != nil {
		return nil, err
	}
	if ref, err = r.findImport(ctx, queue, name, remote.Source); err != nil {
		return nil, err
	}
	what := fmt.Sprintf("%s (%s)", strings.TrimPrefix(remote.Source, importsource.VerifiedPrefix), humanize.Bytes(remote.BytesTotal))
	notice := DescribeOmittedFiles(remote)
	if notice != "" {
		r.Reporter.Warn(notice)
	}
	switch {
	case ref != nil && r.DryRun:
		r.notef("the cluster already stores %s, so llmos would download nothing", what)
	case r.DryRun:
		r.notef("llmos would download %s", what)
		return nil, nil
	case ref == nil:
		r.notef("downloading %s", what)
		err = r.FetchOnNode(ctx, name, fetch.AsQueue, fetch, MaxImportAttempts, func(last *pb.FetchProgress) (err error) {
			if actual := DescribeOmittedFiles(last); actual != notice && actual != "" { // another node downloaded the files
				r.Reporter.Warn(actual)
			}
			req := &pb.PublishArtifactRequest{Name: name, NodeId: fetch.NodeId, ManifestSha256: last.ManifestSha256, Source: last.Source}
			req.Kind = stored.Import
			ref, err = r.publishInput(ctx, queue, req)
			return err
		})
	}
	if err == nil {
		if r.imported == nil {
			r.imported = map[string]*pb.ArtifactRef{}
		}
		r.imported[key] = ref
	}
	return ref, err
}

// Describe returns the source and the size of an input's remote content, and downloads no files.
func (r *Resolver) Describe(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, m jobspec.Import) (*pb.FetchProgress, error) {
	if err := CheckTaskImports([]jobspec.Import{m}); r.InTask && err != nil {
		return nil, err
	}
	queue := state.JobQueue(spec)
	name := jobspec.QueueArtifactName(queue, m.Input.Artifact.Name)
	return r.resolveImport(ctx, name, r.newInputFetch(spec, role, queue, m))
}

// resolveImport describes the content that fetch would download for an artifact.
func (r *Resolver) resolveImport(ctx context.Context, artifact string, fetch *pb.FetchContentRequest) (remote *pb.FetchProgress, err error) {
	fetch = proto.CloneOf(fetch)
	fetch.ResolveOnly = true
	err = r.FetchOnNode(ctx, artifact, fetch.AsQueue, fetch, MaxImportAttempts, func(last *pb.FetchProgress) error { remote = last; return nil })
	return remote, err
}

// findImport returns a stored version that a node imported from source, or nil. Servers verify such a
// source, so the version can come from any user of the queue.
func (r *Resolver) findImport(ctx context.Context, queue, name, source string) (*pb.ArtifactRef, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	list, err := r.API.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: queue})
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return nil, err
	}
	for _, artifact := range list.GetArtifacts() {
		for _, v := range artifact.Versions {
			if v.Source == source && v.KeepMs > 0 && len(v.NodeIds) > 0 {
				return &pb.ArtifactRef{Name: name, Version: v.Version, ManifestSha256: v.ManifestSha256}, nil
			}
		}
	}
	return nil, nil
}
