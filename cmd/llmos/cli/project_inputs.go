package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	"llmos/proto/humanize"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/jobspec"
)

// This file turns the inputs that are not artifacts into temporary artifact versions of the job's queue.

// prepareInputs pins the inputs of a job that are not artifacts. A dry run instead removes the inputs that
// the cluster does not store as artifacts yet.
func (p *jobPreparer) prepareInputs(ctx context.Context, spec *pb.JobSpec) error {
	queue := cmp.Or(spec.Queue, defaultQueueName)
	prepared := map[*pb.InputSpec]bool{} // roles can share an input
	for _, role := range spec.Roles {
		for _, in := range role.Inputs {
			if prepared[in] {
				continue
			}
			prepared[in] = true
			var err error
			switch i := slices.IndexFunc(p.flags.imports, func(m jobspec.Import) bool { return m.Input == in }); {
			case i < 0:
				in.Artifact, err = p.resolveNumberedInput(ctx, queue, in.Artifact)
			case p.flags.imports[i].IsCheckpoint():
				in.Artifact, err = p.checkpointInput(ctx, queue, in.Artifact.Name, in.Artifact)
			case !p.flags.imports[i].IsArtifact():
				in.Artifact, err = p.importInput(ctx, spec, role, queue, p.flags.imports[i])
			}
			if err != nil {
				return err
			}
		}
		if p.dryRun {
			removeMissingInputs(role)
		}
	}
	return nil
}

// removeMissingInputs removes the inputs without an artifact, and keeps the role valid.
func removeMissingInputs(role *pb.RoleSpec) {
	if role.Inputs = slices.DeleteFunc(role.Inputs, func(in *pb.InputSpec) bool { return in.Artifact == nil }); len(role.Inputs) > 0 {
		return
	}
	references := strings.NewReplacer("${"+taskconventions.EnvInputs+"}", "/inputs")
	for i, arg := range role.Command {
		role.Command[i] = references.Replace(arg)
	}
	for name, value := range role.Env {
		role.Env[name] = references.Replace(value)
	}
}

// newInputFetch returns the request that imports url for a role. The hub's address and token come from the
// same role, so that a token never goes to a hub that only another role names.
func (p *jobPreparer) newInputFetch(spec *pb.JobSpec, role *pb.RoleSpec, queue string, m jobspec.Import) *pb.FetchContentRequest {
	fetch := &pb.FetchContentRequest{Url: m.URL, AsQueue: queue, AsInput: true}
	if !importsource.IsHub(m.URL) {
		return fetch
	}
	isToken := func(use *pb.SecretUse) bool { return use.Name == importsource.TokenSecret }
	for _, r := range spec.Roles {
		if i := slices.IndexFunc(r.Secrets, isToken); i >= 0 && slices.Contains(r.Inputs, m.Input) {
			role, fetch.Secret = r, r.Secrets[i].Secret
			break
		}
	}
	fetch.HubEndpoint = cmp.Or(role.Env[importsource.EndpointEnv], p.a.getenv(importsource.EndpointEnv))
	return fetch
}

// importInput returns the artifact version with the current content of a URL. It imports the content if the
// queue has no such version. In a dry run, it returns nil instead.
func (p *jobPreparer) importInput(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, queue string, m jobspec.Import) (ref *pb.ArtifactRef, err error) {
	fetch, name := p.newInputFetch(spec, role, queue, m), jobspec.QueueArtifactName(queue, m.Input.Artifact.Name)
	key := fmt.Sprint(fetch)
	if ref, done := p.imported[key]; done {
		return &pb.ArtifactRef{Name: ref.Name, Version: ref.Version, ManifestSha256: ref.ManifestSha256}, nil
	}
	remote, err := p.resolveImport(ctx, name, fetch)
	if err != nil {
		return nil, err
	}
	if ref, err = p.findImport(ctx, queue, name, remote.Source); err != nil {
		return nil, err
	}
	what := fmt.Sprintf("%s (%s)", strings.TrimPrefix(remote.Source, importsource.VerifiedPrefix), humanize.Bytes(remote.BytesTotal))
	notice := describeOmittedFiles(m.URL, remote)
	if notice != "" {
		p.notify("%s", notice)
	}
	switch {
	case ref != nil && p.dryRun:
		p.notify("the cluster already stores %s, so llmos would download nothing", what)
	case p.dryRun:
		p.notify("llmos would download %s", what)
		return nil, nil
	case ref == nil:
		p.notify("downloading %s", what)
		bar := p.a.newTransferProgressBar()
		defer bar.clear()
		err = p.a.fetchOnNode(ctx, p.s, name, fetch.AsQueue, fetch, maxImportAttempts, bar, func(last *pb.FetchProgress) (err error) {
			if actual := describeOmittedFiles(m.URL, last); actual != notice && actual != "" { // another node downloaded the files
				bar.clear()
				p.notify("%s", actual)
			}
			ref, err = p.publishInput(ctx, queue, &pb.PublishArtifactRequest{Name: name, NodeId: fetch.NodeId, ManifestSha256: last.ManifestSha256, Source: last.Source})
			return err
		})
	}
	if err == nil {
		if p.imported == nil {
			p.imported = map[string]*pb.ArtifactRef{}
		}
		p.imported[key] = ref
	}
	return ref, err
}

// resolveImport describes the content that fetch would download for an artifact.
func (p *jobPreparer) resolveImport(ctx context.Context, artifact string, fetch *pb.FetchContentRequest) (remote *pb.FetchProgress, err error) {
	if p.s.taskSocket != "" {
		return nil, invalidInputf("a task cannot import an hf:// or s3:// input").Hint("import the data with llmos data push --from, and use the artifact as the input")
	}
	fetch = proto.CloneOf(fetch)
	fetch.ResolveOnly = true
	err = p.a.fetchOnNode(ctx, p.s, artifact, fetch.AsQueue, fetch, maxImportAttempts, p.a.newTransferProgressBar(), func(last *pb.FetchProgress) error { remote = last; return nil })
	return remote, err
}

// findImport returns a stored version that a node imported from source, or nil. Servers verify such a
// source, so the version can come from any user of the queue.
func (p *jobPreparer) findImport(ctx context.Context, queue, name, source string) (*pb.ArtifactRef, error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	list, err := p.s.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: queue})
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

// resolveNumberedInput returns ref, unless ref has the form NAME@NUMBER and the servers decide that it names
// a checkpoint.
func (p *jobPreparer) resolveNumberedInput(ctx context.Context, queue string, ref *pb.ArtifactRef) (*pb.ArtifactRef, error) {
	if ref.GetVersion() == 0 || len(ref.ManifestSha256) > 0 || p.s.taskSocket != "" {
		return ref, nil
	}
	found, err := p.resolveInput(ctx, &pb.ResolveInputRequest{Queue: queue, Artifact: ref}, "")
	// If the name is neither an artifact nor a job, the submission reports the error with its location.
	if err != nil || found.JobId == "" {
		return ref, err
	}
	return p.checkpointInput(ctx, queue, found.JobId, ref)
}

// checkpointInput returns a version with the content of a job's checkpoint, or nil in a dry run. ref has
// the name that the user gave, and the step as its version.
func (p *jobPreparer) checkpointInput(ctx context.Context, queue, job string, ref *pb.ArtifactRef) (*pb.ArtifactRef, error) {
	if p.s.taskSocket != "" {
		return nil, invalidInputf("a task cannot use a checkpoint as an input").Hint("save the model as an output, and use the artifact as the input")
	}
	step := int64(ref.Version)
	if !p.dryRun {
		return p.publishInput(ctx, queue, &pb.PublishArtifactRequest{Name: jobspec.QueueArtifactName(queue, "checkpoints/"+ref.Name), CheckpointJob: job, CheckpointStep: step})
	}
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	list, err := p.s.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: job})
	if err == nil && !slices.ContainsFunc(list.Checkpoints, func(c *pb.CheckpointView) bool { return c.Step == step }) {
		err = fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no checkpoint at step %d", list.JobId, step).Hint("to list the checkpoints, run: llmos checkpoints %s", list.JobId)
	}
	p.notify("the job would read the checkpoint of %s at step %d", list.GetJobId(), step)
	return nil, err
}

// publishInput creates a temporary artifact version in queue.
func (p *jobPreparer) publishInput(ctx context.Context, queue string, req *pb.PublishArtifactRequest) (*pb.ArtifactRef, error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	req.AsQueue, req.Queue, req.KeepMs = queue, queue, taskconventions.SnapshotRetention.Milliseconds()
	resp, err := p.s.PublishArtifact(ctx, req)
	if err != nil {
		return nil, err
	}
	return &pb.ArtifactRef{Name: req.Name, Version: resp.Version, ManifestSha256: req.ManifestSha256}, nil
}
