package api

import (
	"context"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// needsPersonalKey reports whether the caller can get only a personal key for queue. A task never
// gets an operator's key, because that key would outlast the task.
func needsPersonalKey(caller *auth.Principal, queue string) bool {
	return caller.ActsForJob() || !caller.IsAllowed(access.ManageKeys, queue, "")
}

// authorizeNewKey returns an error unless the caller may create the requested API key.
func authorizeNewKey(caller *auth.Principal, req *pb.CreateAccessKeyRequest) error {
	switch {
	case req.GetControl() && caller.ActsForJob():
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a task is not allowed to create an API key for control endpoints").
			Hint("to control the job's own services, use the key in LLMOS_SERVICE_KEY").At("control", 0)
	case req.GetControl():
		return caller.RequirePermission(access.ControlServices, req.GetQueue(), "")
	case req.GetQueue() == "":
		return caller.RequireInAnyQueue(access.CallServices, "")
	}
	return caller.RequirePermission(access.CallServices, req.GetQueue(), "")
}

// makeKeyPersonal ties a new key to the caller's login or attempt. A key without a queue gets the
// queues whose services the caller may call.
func makeKeyPersonal(ctx context.Context, st *state.State, key *pb.AccessKey) error {
	caller := auth.FromContext(ctx)
	key.Personal = &pb.PersonalKey{}
	if caller.ActsForJob() {
		task := st.Task(caller.TaskID())
		key.Personal.JobId = task.GetJobId()
		key.Personal.Epoch = task.GetEpoch()
	} else {
		key.Personal.Login = caller.MemberID()
		loginEndMS := caller.AccessTable().LoginExpiryMS(caller.MemberID())
		if loginEndMS != 0 && (key.ExpiresMs == 0 || loginEndMS < key.ExpiresMs) {
			key.ExpiresMs = loginEndMS
		}
	}
	if key.Queue != "" {
		return nil
	}
	queues := access.PersonalKeyQueues(st, caller.UserRecord())
	if len(queues) == 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the queues in which you have the member role no longer exist").
			Hint("ask an operator for the member role in another queue")
	}
	key.Queue = queues[0]
	key.Personal.OtherQueues = queues[1:]
	return nil
}
