package auth

import (
	"context"
	"fmt"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

func canSeeArtifact(ctx context.Context, a *pb.Artifact) bool {
	return access.CanListArtifact(FromContext(ctx).UserRecord(), a)
}

// IsArtifactListed reports whether an artifact is in the list of a caller who acts in queue.
func IsArtifactListed(ctx context.Context, a *pb.Artifact, queue string) bool {
	return state.CanUseArtifact(a, FromContext(ctx).UserID(), queue) && canSeeArtifact(ctx, a)
}

// AuthorizeArtifactRead returns an error unless the caller may read the files of a visible
// artifact. The check is repeated while the call's stream is open.
func AuthorizeArtifactRead(ctx context.Context, a *pb.Artifact) error {
	p := FromContext(ctx)
	return p.RequirePermission(access.UseData, access.QueueForReading(p.UserRecord(), a), "")
}

// authorizeArtifactUpdate returns an error unless the caller may change a visible artifact.
func authorizeArtifactUpdate(ctx context.Context, a *pb.Artifact) error {
	if p := FromContext(ctx); !access.CanWriteArtifact(p.UserRecord(), a) {
		return p.RequirePermission(access.UseData, a.Queue, "")
	}
	return nil
}

// FindVisibleArtifact returns the named artifact if the caller may see it. A hidden artifact
// produces the same error as a missing artifact.
func FindVisibleArtifact(ctx context.Context, st *state.State, name string) (*pb.Artifact, error) {
	if a := st.Artifact(name); a != nil && canSeeArtifact(ctx, a) {
		return a, nil
	}
	return nil, artifactNotFoundError(name)
}

func artifactNotFoundError(name string) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no artifact %q", name).
		Hint("to list the artifacts, run: llmos data ls; to create one, run: llmos data push PATH NAME")
}

func artifactNameTakenError(name, queue string) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the artifact name %q is already in use", name).Hint("choose another name, such as %s/%s", queue, name)
}

// authorizeInputsAndOutputs rejects a job with an input that the caller may not pull, or an output
// that the caller may not push. A hidden input produces the state machine's error for a missing
// artifact. A hidden output is reported as a name conflict.
func authorizeInputsAndOutputs(ctx context.Context, st *state.State, spec *pb.JobSpec) error {
	for i, role := range spec.GetRoles() {
		for k, in := range role.GetInputs() {
			a := st.Artifact(in.GetArtifact().GetName())
			if a == nil {
				continue
			}
			err := AuthorizeArtifactRead(ctx, a)
			if !canSeeArtifact(ctx, a) {
				err = artifactNotFoundError(a.Name)
			}
			if err != nil {
				return fault.From(err).At(fmt.Sprintf("roles[%d].inputs[%d].artifact", i, k), 0)
			}
		}
		for k, out := range role.GetOutputs() {
			if _, err := AuthorizeArtifactWrite(ctx, st, out.GetArtifact(), state.JobQueue(spec)); err != nil {
				return fault.From(err).At(fmt.Sprintf("roles[%d].outputs[%d].artifact", i, k), 0)
			}
		}
	}
	return nil
}

// ResolveActingQueue returns the queue on whose behalf the caller lists artifacts
// (access.ViewArtifacts) or transfers data (access.UseData). If named is empty, it picks the caller's
// default queue for the action. It returns an error if the caller lacks the permission in that queue.
func ResolveActingQueue(ctx context.Context, named string, action *access.Action) (string, error) {
	p := FromContext(ctx)
	if named == "" {
		named = access.DefaultQueueFor(p.UserRecord(), action)
	}
	return named, p.RequirePermission(action, named, "")
}

// AuthorizeArtifactWrite returns the queue on whose behalf the caller writes the named artifact. The
// caller needs access.UseData in that queue, and write access to the artifact or its name.
//
// The error for a name below another team's queue is the same whether or not the artifact exists. Other
// names are cluster-wide, so a conflict with a hidden artifact must be reported.
func AuthorizeArtifactWrite(ctx context.Context, st *state.State, name, asQueue string) (string, error) {
	queue, err := ResolveActingQueue(ctx, asQueue, access.UseData)
	if err != nil {
		return queue, err
	}
	a, owner := st.Artifact(name), state.QueueOfArtifactName(st, name)
	switch {
	case state.PurposeOf(st, name).Kind == stored.WrittenFiles:
		return "", fault.From(fault.Of(state.WrittenFilesNameError(name))).At("name", 0)
	case a != nil && canSeeArtifact(ctx, a):
		return queue, authorizeArtifactUpdate(ctx, a)
	case !state.AreQueuesRelated(queue, owner) && !FromContext(ctx).IsAllowed(access.UseData, owner, ""):
		return "", fault.From(fault.Of(access.ArtifactNameReservedError(name, owner, queue))).At("name", 0)
	case a != nil:
		return "", artifactNameTakenError(name, queue).At("name", 0)
	}
	return queue, nil
}

// AuthorizeArtifactChange is like AuthorizeArtifactWrite for an existing artifact. A hidden
// artifact is reported as not found.
func AuthorizeArtifactChange(ctx context.Context, st *state.State, ref *pb.ArtifactRef, named string) (string, error) {
	if f := state.CheckArtifactRef(ref); f != nil { // validate first, so the error does not reveal whether the artifact exists
		return "", fault.Of(f)
	}
	queue, err := ResolveActingQueue(ctx, named, access.UseData)
	switch a := st.Artifact(ref.Name); {
	case err != nil, a == nil: // the state machine reports a missing artifact
		return queue, err
	case !canSeeArtifact(ctx, a):
		return "", artifactNotFoundError(a.Name)
	default:
		return queue, authorizeArtifactUpdate(ctx, a)
	}
}

// AuthorizeArtifactScope returns an error unless a caller who acts in queue may restrict an artifact
// to scope. Users can share their data with a queue above their own, but cannot place data in the
// queue of another team.
func AuthorizeArtifactScope(ctx context.Context, queue, scope string) error {
	if state.IsQueueWithin(queue, scope) || access.AllowInSubtree(FromContext(ctx).UserRecord(), access.UseData, scope) {
		return nil
	}
	return FromContext(ctx).RequirePermission(access.UseData, scope, "")
}

// QueueForNewArtifact returns the queue that owns a new artifact, or "" to share the artifact with all queues.
// named is the queue of the request, and queue is the queue in which the caller acts.
func QueueForNewArtifact(named, queue string) string {
	switch named {
	case "":
		return queue
	case access.RootQueue:
		return ""
	}
	return named
}
