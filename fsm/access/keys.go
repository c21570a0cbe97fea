package access

import (
	"crypto/sha256"
	"fmt"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

const maxAccessKeys = 10_000 // operators' API keys per cluster

const removeKeysHint = "remove unused keys with llmos key rm"

// CreateKey stores an API key that authorizes requests to the services of a queue. queues is a list
// of example queue names for the error hint. table returns the current users and roles.
func CreateKey(txn *state.Txn, k *pb.AccessKey, queues string, table func() *Table) *pb.Fault {
	switch {
	case !state.IsValidID(k.GetId()):
		return invalidFieldError("key.id", "invalid API key ID %q", truncateText(k.GetId()))
	case len(k.SecretSha256) != sha256.Size:
		return invalidFieldError("key.secret_sha256", "the hash of the secret is %d bytes long, expected %d", len(k.SecretSha256), sha256.Size)
	case len(k.Name) > state.MaxIDBytes:
		return invalidFieldError("key.name", "the name is %d bytes long; the limit is %d", len(k.Name), state.MaxIDBytes)
	case len(k.User) > state.MaxIDBytes:
		return invalidFieldError("key.user", "the user name is %d bytes long; the limit is %d", len(k.User), state.MaxIDBytes)
	case k.ExpiresMs != 0 && k.ExpiresMs <= txn.TimeMS():
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "key.expires_ms", "use 0 for a key that never expires", "the expiry time of the API key is in the past")
	case k.ExpiresMs > maxTimeMS:
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "key.expires_ms", "use 0 for a key that never expires", "invalid expiry time %d for the API key: too far in the future", k.ExpiresMs)
	case k.Queue != "" && txn.Queue(k.Queue) == nil:
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "key.queue", "use "+queues+", or omit the queue to allow all queues", "there is no queue %q", truncateText(k.Queue))
	case txn.AccessKey(k.Id) != nil:
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "create the key again to get a new ID", "API key %s already exists", k.Id)
	}
	stored := state.CopyAccessKey(k)
	stored.CreatedMs = txn.TimeMS()
	stored.Control = k.Control && txn.Supports(stateversion.ControlKeys)
	if !txn.Supports(stateversion.PersonalKeys) {
		stored.Personal = nil
	}
	if stored.Personal != nil {
		if f := table().admitPersonalKey(txn, stored); f != nil {
			return f
		}
	} else if n := countKeys(txn, func(other *pb.AccessKey) bool { return other.Personal == nil }); n >= maxAccessKeys {
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", removeKeysHint, "the cluster has reached the limit of %d API keys", n)
	}
	for other := range txn.AccessKeys() {
		if k.Name != "" && other.Name == k.Name && state.KeyNameScope(other) == state.KeyNameScope(stored) {
			return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "key.name", "choose another name, or remove the existing key first", "API key %s in this queue already has the name %q", other.Id, k.Name)
		}
	}
	txn.PutAccessKey(stored)
	if stored.Personal == nil { // every batch creates a personal key, and would displace other events
		addEvent(txn, "key.created", "API key %s was created%s for %s", formatKey(k), txn.ByUserSuffix(k.User), formatKeyScope(k))
	}
	return nil
}

func countKeys(txn *state.Txn, matches func(*pb.AccessKey) bool) (n int) {
	for key := range txn.AccessKeys() {
		if matches(key) {
			n++
		}
	}
	return n
}

func formatKey(k *pb.AccessKey) string {
	if k.Name == "" {
		return k.Id
	}
	return fmt.Sprintf("%s (%s)", k.Id, k.Name)
}

func formatKeyScope(k *pb.AccessKey) string {
	if k.Queue == "" {
		return "every service"
	}
	return "the services of queue " + k.Queue
}

// RemoveKey revokes an API key, identified by its ID or by an unambiguous name.
func RemoveKey(txn *state.Txn, c *pb.RemoveAccessKey) *pb.Fault {
	if len(c.User) > state.MaxIDBytes {
		return invalidFieldError("user", "the user name is %d bytes long; the limit is %d", len(c.User), state.MaxIDBytes)
	}
	found := txn.AccessKey(c.Id)
	if found == nil && c.Id != "" {
		for k := range txn.AccessKeys() {
			if k.Name != c.Id {
				continue
			}
			if found != nil {
				return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "id", "specify the key by its ID", "API keys %s and %s are both named %q", found.Id, k.Id, c.Id)
			}
			found = k
		}
	}
	if found == nil {
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "id", "to list the API keys, run: llmos key ls", "there is no API key %q", truncateText(c.Id))
	}
	txn.DeleteAccessKey(found.Id)
	if found.Personal == nil {
		addEvent(txn, "key.removed", "API key %s was removed%s", formatKey(found), txn.ByUserSuffix(c.User))
	}
	return nil
}
