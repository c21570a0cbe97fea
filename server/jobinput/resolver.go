// Package jobinput turns a job's hf://, s3:// and checkpoint inputs into temporary artifact versions
// of the job's queue. The package uses only the public API, so every step has the caller's rights.
// A server runs the steps for a job file that arrives over HTTP. The CLI runs the same steps over
// gRPC, which lets the CLI show progress.
package jobinput

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
	"llmos/server/auth"
	"llmos/server/jobspec"
)

// A Reporter receives the messages of a Resolver. The messages can contain text from a remote source.
type Reporter interface {
	// Note describes a step.
	Note(text string)
	// Warn reports that the content may differ from what the user expects.
	Warn(text string)
	// Progress reports the state of a download. total is 0 if the size is unknown.
	Progress(bytes, total int64)
}

// A Resolver resolves the inputs of one submission. It is not safe for concurrent use.
type Resolver struct {
	API         pb.ClusterServiceClient
	Reporter    Reporter
	Timeout     time.Duration // of one unary call
	HubEndpoint string        // the hub for a role that names none; empty selects the node's hub
	DryRun      bool          // download and publish nothing
	InTask      bool          // the caller is a task, which may use only artifacts

	imported map[string]*pb.ArtifactRef // by request
}

func (r *Resolver) notef(format string, args ...any) { r.Reporter.Note(fmt.Sprintf(format, args...)) }

func invalidf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// DefaultQueueName is the queue of a job that names none, unless the user has another default.
const DefaultQueueName = state.DefaultQueue

// DefaultQueue returns the caller's only queue, or "" for the queue "default". Inputs belong to a
// queue, so a job needs its queue before its inputs are resolved.
func DefaultQueue(ctx context.Context, conn grpc.ClientConnInterface) (string, error) {
	users, err := pb.NewAccessServiceClient(conn).ListPeople(ctx, &pb.ListPeopleRequest{})
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(users.People, func(v *pb.PersonView) bool { return v.GetPerson().GetId() == users.Caller })
	if i < 0 {
		return "", nil
	}
	return auth.OnlyQueue(users.People[i].Roles), nil
}

// NeedsResolution reports whether spec or an inner job has an input that may not be an artifact.
func NeedsResolution(spec *pb.JobSpec, imports []jobspec.Import) bool {
	for _, role := range subjobs.Roles(spec) {
		for _, in := range role.Inputs {
			if isNumbered(in.Artifact) {
				return true
			}
		}
	}
	return len(imports) > 0
}

// isNumbered reports whether ref has the form NAME@NUMBER.
func isNumbered(ref *pb.ArtifactRef) bool {
	return ref.GetVersion() > 0 && len(ref.ManifestSha256) == 0
}

// Resolve pins the inputs of a job that are not artifacts. A dry run instead removes the inputs that
// the cluster does not store as artifacts yet.
func (r *Resolver) Resolve(ctx context.Context, spec *pb.JobSpec, imports []jobspec.Import) error {
	if r.InTask {
		return CheckTaskImports(imports)
	}
	queue := cmp.Or(spec.Queue, state.DefaultQueue)
	prepared := map[*pb.InputSpec]bool{} // roles can share an input
	for _, role := range spec.Roles {
		for _, in := range role.Inputs {
			if prepared[in] {
				continue
			}
			prepared[in] = true
			var err error
			switch i := slices.IndexFunc(imports, func(m jobspec.Import) bool { return m.Input == in }); {
			case i < 0:
				in.Artifact, err = r.resolveNumberedInput(ctx, queue, in.Artifact)
			case imports[i].IsCheckpoint():
				in.Artifact, err = r.checkpointInput(ctx, queue, in.Artifact.Name, in.Artifact)
			case !imports[i].IsArtifact():
				in.Artifact, err = r.importInput(ctx, spec, role, queue, imports[i])
			}
			if err != nil {
				return err
			}
		}
		if r.DryRun {
			removeMissingInputs(role)
		}
	}
	return nil
}

// CheckTaskImports returns an error if a task may not submit a job with the given imports.
func CheckTaskImports(imports []jobspec.Import) error {
	for _, m := range imports {
		switch {
		case m.IsCheckpoint():
			return invalidf("a task cannot use a checkpoint as an input").Hint("save the model as an output, and use the artifact as the input")
		case !m.IsArtifact():
			return invalidf("a task cannot import an hf:// or s3:// input").Hint("import the data with llmos data push --from, and use the artifact as the input")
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

// resolveNumberedInput returns ref, unless ref has the form NAME@NUMBER and the servers decide that it names
// a checkpoint.
func (r *Resolver) resolveNumberedInput(ctx context.Context, queue string, ref *pb.ArtifactRef) (*pb.ArtifactRef, error) {
	if !isNumbered(ref) {
		return ref, nil
	}
	found, err := r.ResolveName(ctx, &pb.ResolveInputRequest{Queue: queue, Artifact: ref})
	// If the name is neither an artifact nor a job, the submission reports the error with its location.
	if err != nil || found.JobId == "" {
		return ref, err
	}
	return r.checkpointInput(ctx, queue, found.JobId, ref)
}

// checkpointInput returns a version with the content of a job's checkpoint, or nil in a dry run. ref has
// the name that the user gave, and the step as its version.
func (r *Resolver) checkpointInput(ctx context.Context, queue, job string, ref *pb.ArtifactRef) (*pb.ArtifactRef, error) {
	step := int64(ref.Version)
	if !r.DryRun {
		name := jobspec.QueueArtifactName(queue, "checkpoints/"+ref.Name)
		req := &pb.PublishArtifactRequest{Name: name, Kind: stored.Data, CheckpointJob: job, CheckpointStep: step}
		return r.publishInput(ctx, queue, req)
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	list, err := r.API.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: job})
	if err == nil && !slices.ContainsFunc(list.Checkpoints, func(c *pb.CheckpointView) bool { return c.Step == step }) {
		err = fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no checkpoint at step %d", list.JobId, step).Hint("to list the checkpoints, run: llmos checkpoints %s", list.JobId)
	}
	r.notef("the job would read the checkpoint of %s at step %d", list.GetJobId(), step)
	return nil, err
}

// publishInput creates a temporary artifact version in queue.
func (r *Resolver) publishInput(ctx context.Context, queue string, req *pb.PublishArtifactRequest) (*pb.ArtifactRef, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	req.AsQueue, req.Queue, req.KeepMs = queue, queue, taskconventions.SnapshotRetention.Milliseconds()
	resp, err := r.API.PublishArtifact(ctx, req)
	if err != nil {
		return nil, err
	}
	return &pb.ArtifactRef{Name: req.Name, Version: resp.Version, ManifestSha256: req.ManifestSha256}, nil
}
