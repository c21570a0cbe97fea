package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file records where an artifact version comes from, and keeps each queue's artifact names for
// that queue. Clients choose names such as QUEUE/env-HASH, which other users can predict.

// versionOrigin returns the origin of a version that an actor publishes. task is nil for a push.
func (a *applier) versionOrigin(by actor, task *pb.Task) *pb.ArtifactOrigin {
	if !a.txn.Supports(stateversion.Origins) {
		return nil
	}
	origin := &pb.ArtifactOrigin{Queue: by.queue, Limit: by.limit}
	for _, role := range by.job.GetSpec().GetRoles() {
		if role.Name == task.Role {
			origin.UnixUser = cmp.Or(role.User, a.txn.Node(task.NodeId).GetTaskUser())
		}
	}
	return origin
}

// checkBuildInputs returns the build inputs to store with a version. task is nil for a push, which has none.
func (a *applier) checkBuildInputs(v *pb.ArtifactVersion, task *pb.Task) ([]*pb.BuildInput, *pb.Fault) {
	if !a.txn.Supports(stateversion.BuildInputs) || task == nil {
		return nil, nil
	}
	isTooLarge := func(in *pb.BuildInput) bool {
		return len(in.GetName()) > limits.BuildInputNameBytes || len(in.GetDigest()) > limits.BuildInputDigestBytes
	}
	if len(v.BuildInputs) > limits.BuildInputs || slices.ContainsFunc(v.BuildInputs, isTooLarge) {
		return nil, invalidFieldError("build_inputs", "there are more than %d build inputs, or an input is too large", limits.BuildInputs)
	}
	return v.BuildInputs, nil
}

// claimArtifactName returns the queue of a new artifact that an actor would restrict to scope. A name
// below a queue's name needs the right to store data in that queue, and the artifact then stays
// visible to that queue.
func (a *applier) claimArtifactName(name, scope string, by actor) (string, *pb.Fault) {
	owner := state.QueueOfArtifactName(a.txn, name)
	if !a.txn.Supports(stateversion.Origins) || owner == "" {
		return scope, nil
	}
	if !state.AreQueuesRelated(by.queue, owner) && !access.Allow(a.rightsOf(by), access.UseData, owner, "") {
		return "", access.ArtifactNameReservedError(name, owner, by.queue)
	}
	if !state.AreQueuesRelated(scope, owner) {
		return owner, nil
	}
	return scope, nil
}

// checkArtifactMove returns an error if moving an artifact to scope would hide it from the queue that
// owns its name.
func (a *applier) checkArtifactMove(name, scope string) *pb.Fault {
	owner := state.QueueOfArtifactName(a.txn, name)
	if !a.txn.Supports(stateversion.Origins) || state.AreQueuesRelated(scope, owner) {
		return nil
	}
	return fieldConflictError("queue", fmt.Sprintf("share the artifact with all queues, or push the files under a name below %s/", scope),
		"artifact %s cannot move to queue %s, because names below %s/ belong to queue %s", name, scope, owner, owner)
}

// sharesDefaultOutputs reports whether the outputs of jobs in the default queue are visible to all queues.
func (a *applier) sharesDefaultOutputs() bool {
	return state.SharesDefaultOutputs(a.txn, a.txn.Cluster())
}
