package access

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Secrets belong to queues and are provided to the tasks of the jobs in the queue and its
// descendants. Values are encrypted before they reach this package.

// maxEncryptionOverhead is the maximum number of bytes that encryption adds to a secret's value.
const maxEncryptionOverhead = 64

// SecretReader provides read access to secrets. State and Txn in package state both implement
// SecretReader.
type SecretReader interface {
	Secret(queue, name string) *pb.Secret
	Secrets() iter.Seq[*pb.Secret]
	Supports(behavior uint32) bool
}

// SecretPath returns the user-facing path of a secret, such as vision/hf-token, or /hf-token for a
// cluster-wide secret.
func SecretPath(queue, name string) string { return strings.TrimSuffix(queue, RootQueue) + "/" + name }

// IsValidSecretName reports whether name consists of letters, digits, '.', '_' and '-', and does
// not start with '.' or '-'.
func IsValidSecretName(name string) bool {
	if name == "" || len(name) > state.MaxIDBytes || strings.ContainsRune(".-", rune(name[0])) {
		return false
	}
	return !strings.ContainsFunc(name, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("._-", r)
	})
}

// splitSecretReference splits NAME, or the result of SecretPath. The queue is "" for NAME.
func splitSecretReference(reference string) (queue, name string) {
	queue, name, hasQueue := strings.CutLast(reference, "/")
	if !hasQueue {
		return "", reference
	}
	return cmp.Or(queue, RootQueue), name
}

// FindSecret resolves a reference to a secret for a job in queue, or returns nil. NAME selects the secret of
// that queue or of the nearest ancestor that has the name. QUEUE/NAME selects one of those queues.
func FindSecret(r SecretReader, queue, reference string) *pb.Secret {
	named, name := splitSecretReference(reference)
	if state.IsPersonalScope(queue) { // a request can name any queue
		queue = ""
	}
	for ; queue != ""; queue = state.QueueParent(queue) {
		if k := r.Secret(queue, name); k != nil && (named == "" || named == queue) {
			return k
		}
	}
	if named != "" && named != RootQueue {
		return nil
	}
	return r.Secret(RootQueue, name)
}

// CheckJobSecrets returns an error if a spec refers to a secret that is invalid or does not exist.
// personal lists the names that refer to personal secrets.
func CheckJobSecrets(r SecretReader, spec *pb.JobSpec, personal []string) *pb.Fault {
	if !r.Supports(stateversion.Secrets) {
		return nil
	}
	queue := state.JobQueue(spec)
	for i, role := range spec.GetRoles() {
		field := fmt.Sprintf("roles[%d].secrets", i)
		if len(role.Secrets) > limits.Secrets {
			return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, field, "", "the role has %d secrets; the limit is %d", len(role.Secrets), limits.Secrets)
		}
		for _, use := range role.Secrets {
			named, name := splitSecretReference(use.GetSecret())
			if named != "" && !r.Supports(stateversion.QueueSecrets) || !IsValidSecretName(name) || !IsValidSecretName(use.GetName()) {
				return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, field, "", "invalid secret reference: secret %.80q with the name %.80q", use.GetSecret(), use.GetName())
			}
			if named != "" && FindSecret(r, queue, use.Secret) == nil {
				return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, field+"."+use.Name, "to list the secrets, run: llmos secret ls",
					"%s is not a secret of queue %s or of its parent queues", use.Secret, queue)
			}
			if !slices.Contains(personal, use.Secret) && FindSecret(r, queue, use.Secret) == nil {
				return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, field+"."+use.Name, "to create the secret, run: llmos secret set "+SecretPath(queue, use.Secret)+" < FILE",
					"queue %s and its parent queues have no secret %s", queue, use.Secret)
			}
		}
	}
	return nil
}

// CheckQueueHasNoSecrets returns an error if queue has a secret, which prevents removing the queue.
func CheckQueueHasNoSecrets(r SecretReader, queue string) *pb.Fault {
	for k := range r.Secrets() {
		if k.Queue == queue {
			path := SecretPath(k.Queue, k.Name)
			return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "", "remove the secret first: llmos secret rm "+path, "the queue still contains secret %s", path)
		}
	}
	return nil
}

// ChangeSecret sets or removes a secret. The new version must be exactly one higher than the stored
// version, because the ciphertext is bound to the version. If two updates race, one is rejected and
// must encrypt the value again.
func ChangeSecret(txn *state.Txn, c *pb.ChangeSecrets) *pb.Fault {
	if len(c.User) > state.MaxIDBytes {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "user", "", "the user name is %d bytes long; the limit is %d", len(c.User), state.MaxIDBytes)
	}
	if c.Set == nil {
		return removeSecret(txn, c)
	}
	set := c.Set
	now := txn.Secret(set.Queue, set.Name)
	isPersonal := txn.Supports(stateversion.PersonalSecrets) && set.Queue == state.PersonalScope(c.User)
	switch {
	case !IsValidSecretName(set.Name):
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "name", "use letters and digits, optionally separated by . _ or -", "invalid secret name %.80q", set.Name)
	case isPersonal && now == nil && len(txn.PersonalSecrets(c.User)) >= limits.PersonalSecrets:
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", "to remove a secret, run: llmos secret rm --personal NAME",
			"you have reached the limit of %d personal secrets", limits.PersonalSecrets)
	case !isPersonal && set.Queue != RootQueue && txn.Queue(set.Queue) == nil:
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "queue", "to list the queues, run: llmos queue ls", "there is no queue %.80q", set.Queue)
	case len(set.Sealed) == 0:
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "value", "", "the secret has no encrypted value")
	case len(set.Sealed) > limits.SecretBytes+maxEncryptionOverhead:
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "value", "", "the encrypted value is %d bytes long; the limit is %d", len(set.Sealed), limits.SecretBytes+maxEncryptionOverhead)
	case set.Version != now.GetVersion()+1:
		return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "version", "try again", "secret %s was changed by another request at the same time", SecretPath(set.Queue, set.Name))
	}
	if f := checkSecretLimits(txn, now, set); f != nil {
		return f
	}
	stored := state.CopySecret(set)
	stored.User = c.User
	stored.SetMs = txn.TimeMS()
	if isPersonal {
		txn.PutSecret(stored)
		return nil // other users can read events
	}
	stored.Limit = nil
	txn.PutSecret(stored)
	addEvent(txn, "secret.set", "secret %s was set%s", SecretPath(set.Queue, set.Name), byUserNameSuffix(txn, c.User))
	return nil
}

// checkSecretLimits enforces the cluster-wide limits on the number and total size of secrets. Every
// server keeps all secrets in memory.
func checkSecretLimits(txn *state.Txn, old, set *pb.Secret) *pb.Fault {
	count, size := 1, len(set.Sealed)-len(old.GetSealed())
	if old != nil {
		count = 0
	}
	for k := range txn.Secrets() {
		count, size = count+1, size+len(k.Sealed)
	}
	if count > limits.ClusterSecrets || size > limits.ClusterSecretsBytes {
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", "remove unused secrets; to list the secrets, run: llmos secret ls", "the cluster would store %d secrets with a total of %d bytes; the limits are %d secrets and %d bytes",
			count, size, limits.ClusterSecrets, limits.ClusterSecretsBytes)
	}
	return nil
}

func removeSecret(txn *state.Txn, c *pb.ChangeSecrets) *pb.Fault {
	path := SecretPath(c.RemoveQueue, c.RemoveName)
	if txn.Secret(c.RemoveQueue, c.RemoveName) == nil {
		return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "name", "to list the secrets, run: llmos secret ls", "there is no secret %.200s", strings.ToValidUTF8(path, "?"))
	}
	txn.DeleteSecret(c.RemoveQueue, c.RemoveName)
	if state.IsPersonalScope(c.RemoveQueue) {
		return nil
	}
	addEvent(txn, "secret.removed", "secret %s was removed%s", path, byUserNameSuffix(txn, c.User))
	return nil
}

// byUserNameSuffix returns " by NAME" for a user ID, for use in event messages. It returns "" for
// an empty ID. Unlike Txn.ByUserSuffix, it looks up the name at every state version.
func byUserNameSuffix(txn *state.Txn, user string) string {
	if name := txn.User(user).GetName(); name != "" {
		user = name
	}
	if user == "" {
		return ""
	}
	return " by " + user
}
