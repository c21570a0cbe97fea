package access

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file implements personal API keys, which members and tasks create.
//
// An operator's key belongs to a queue and outlasts its creator. A personal key only lends the
// rights of one login or one attempt. The state machine deletes the key in the command that ends
// those rights, and the key expires when the login expires. Gateways therefore need no user records.

// Personal keys have their own limits, so that members cannot use up the operators' keys.
const (
	maxPersonalKeys        = 10_000 // per cluster
	maxPersonalKeysPerUser = 100
)

// PersonalKeyQueues returns the fewest queues whose subtrees contain all services that user may
// call, sorted. The root queue is returned as "", as in AccessKey.queue.
func PersonalKeyQueues(st *state.State, user *User) (queues []string) {
	for _, queue := range user.queuesWithRole(roleMember) { // a parent sorts before its children
		if queue == RootQueue {
			return []string{""}
		}
		isCovered := slices.ContainsFunc(queues, func(above string) bool { return isQueueWithin(queue, above) })
		if !isCovered && st.Queue(queue) != nil {
			queues = append(queues, queue)
		}
	}
	return queues
}

// CanManageKey reports whether user may list and remove an API key. Members manage only their own
// personal keys.
func CanManageKey(user *User, key *pb.AccessKey) bool {
	owner := ""
	if key.Personal != nil {
		owner = key.User
	}
	return !slices.ContainsFunc(state.KeyQueues(key), func(queue string) bool { return !Allow(user, ManageKeys, queue, owner) })
}

// LoginExpiryMS returns the time at which a login or token expires, or 0 if it does not expire.
func (t *Table) LoginExpiryMS(login string) int64 { return t.credentials[login].expiresMS }

// checkPersonalKey returns an error unless the creator of a personal key still has the key's rights.
func (t *Table) checkPersonalKey(txn *state.Txn, key *pb.AccessKey) *pb.Fault {
	creator, f := t.keyCreator(txn, key)
	if f != nil {
		return f
	}
	if creator.ID != key.User {
		return deniedError("", "the login or the job of API key %s belongs to another user", key.Id)
	}
	for _, queue := range state.KeyQueues(key) {
		if !Allow(creator, CallServices, queue, "") {
			return t.DeniedError(creator, CallServices, queue)
		}
	}
	return nil
}

// keyCreator returns the current rights of the login or the attempt that created a personal key.
func (t *Table) keyCreator(txn *state.Txn, key *pb.AccessKey) (*User, *pb.Fault) {
	p := key.Personal
	if p.JobId == "" {
		return t.Authenticate(p.Login, txn.TimeMS())
	}
	attempt := txn.Attempt(p.JobId, p.Epoch)
	if attempt == nil || attempt.State == pb.AttemptState_ATTEMPT_STATE_ENDED {
		return nil, deniedError("", "the attempt of job %s has ended", truncateText(p.JobId))
	}
	return t.JobActor(txn.Job(p.JobId)), nil
}

// admitPersonalKey returns an error unless a new personal key may be stored.
func (t *Table) admitPersonalKey(txn *state.Txn, key *pb.AccessKey) *pb.Fault {
	if key.Control {
		return invalidFieldError("key.control", "a personal API key cannot use control endpoints")
	}
	for _, queue := range key.Personal.OtherQueues {
		if txn.Queue(queue) == nil {
			return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "key.personal.other_queues", "",
				"there is no queue %q", truncateText(queue))
		}
	}
	if f := t.checkPersonalKey(txn, key); f != nil {
		return f
	}
	deletePersonalKeys(txn, func(k *pb.AccessKey) bool { return isExpiredKey(k, txn.TimeMS()) })
	if countKeys(txn, func(k *pb.AccessKey) bool { return k.Personal != nil && k.User == key.User }) >= maxPersonalKeysPerUser {
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", removeKeysHint,
			"%s has reached the limit of %d personal API keys", cmp.Or(t.UserName(key.User), key.User), maxPersonalKeysPerUser)
	}
	if countKeys(txn, func(k *pb.AccessKey) bool { return k.Personal != nil }) >= maxPersonalKeys {
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", removeKeysHint,
			"the cluster has reached the limit of %d personal API keys", maxPersonalKeys)
	}
	return nil
}

func isExpiredKey(key *pb.AccessKey, nowMS int64) bool {
	return key.ExpiresMs != 0 && key.ExpiresMs <= nowMS
}

// DeleteUnauthorizedKeys deletes the personal keys whose creators no longer have the keys' rights.
// table returns the current users and roles, and is called only if a personal key exists.
func DeleteUnauthorizedKeys(txn *state.Txn, table func() *Table) {
	deletePersonalKeys(txn, func(k *pb.AccessKey) bool { return table().checkPersonalKey(txn, k) != nil })
}

// DeleteKeysOfAttempt deletes the personal keys that the tasks of an attempt created.
func DeleteKeysOfAttempt(txn *state.Txn, jobID string, epoch uint64) {
	for _, id := range txn.AccessKeysOfAttempt(jobID, epoch) {
		txn.DeleteAccessKey(id)
	}
}

func deletePersonalKeys(txn *state.Txn, matches func(*pb.AccessKey) bool) {
	var ids []string
	for key := range txn.AccessKeys() {
		if key.Personal != nil && matches(key) {
			ids = append(ids, key.Id)
		}
	}
	for _, id := range ids {
		txn.DeleteAccessKey(id)
	}
}
