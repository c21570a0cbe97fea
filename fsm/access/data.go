package access

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file holds the permission checks for artifacts. Pushes, pulls, job inputs and job outputs
// all use these checks.

// CanListArtifact reports whether user may see an artifact's name and versions.
func CanListArtifact(user *User, a *pb.Artifact) bool {
	return AllowInSubtree(user, ViewJobs, a.GetQueue()) && !isPrivateFrom(user, a)
}

// CanReadArtifact reports whether user may read an artifact's files. The user must be a member of
// the artifact's queue or of a queue below it.
func CanReadArtifact(user *User, a *pb.Artifact) bool {
	return AllowInSubtree(user, UseData, a.GetQueue()) && !isPrivateFrom(user, a)
}

// isPrivateFrom reports whether an artifact holds the written files of a task that user may not
// enter. Such files can contain the task's secrets. The artifact of a volume is private from all users,
// because the volume decides about access. Only the tasks of a job read its rounds. A member gets an image only through
// a job, whose login the registry checks.
func isPrivateFrom(user *User, a *pb.Artifact) bool {
	switch stored.Purpose(a.GetPurpose(), a.GetName(), nil).Kind {
	case stored.Volume, stored.Rounds:
		return true
	case stored.Image:
		return !user.CanManageNodes()
	case stored.WrittenFiles, stored.TaskCode:
		return !actsAsOwner(user, a) && !Allow(user, ExecInTasks, a.Queue, "")
	}
	return false
}

// QueueForReading returns a queue in which user's role permits reading an artifact. If there is no
// such queue, it returns the artifact's queue.
func QueueForReading(user *User, a *pb.Artifact) string {
	for _, queue := range user.queuesWithRole(UseData.minRole) {
		if isQueueWithin(queue, cmp.Or(a.GetQueue(), RootQueue)) {
			return queue
		}
	}
	return a.GetQueue()
}

// CanWriteArtifact reports whether user may add, change or remove an artifact's versions. The user
// must be a member of the artifact's queue. The owner may also be a member of a queue below it.
func CanWriteArtifact(user *User, a *pb.Artifact) bool {
	return Allow(user, UseData, a.GetQueue(), "") || actsAsOwner(user, a) && AllowInSubtree(user, UseData, a.GetQueue())
}

// ArtifactNameReservedError returns the error for a user in queue who may not create an artifact below
// the name of the queue owner.
func ArtifactNameReservedError(name, owner, queue string) *pb.Fault {
	return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "choose a name below "+queue+"/, or ask an operator for the role "+roleBinding{roleMember, owner}.String(),
		"cannot write artifact %s, because names below %s/ belong to queue %s", name, owner, owner)
}

// HasSameRights reports whether something that was made under one limit may run under another. Code
// from another author never may, because the limit does not identify the author.
func HasSameRights(made, now *pb.RightsLimit) bool {
	if made == nil || now == nil {
		return made == now
	}
	return !made.OtherAuthor && !now.OtherAuthor && made.Account == now.Account && slices.Equal(made.Queues, now.Queues)
}

// actsAsOwner reports whether user owns an artifact and has no limit that excludes the artifact.
// An artifact for all queues counts as part of the default queue, whose jobs create such artifacts.
func actsAsOwner(user *User, a *pb.Artifact) bool {
	return user != nil && a.GetOwner() == user.ID && !user.limit.GetOtherAuthor() && limitIncludes(user.limit, cmp.Or(a.GetQueue(), state.DefaultQueue))
}
