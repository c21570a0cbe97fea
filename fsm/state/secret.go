package state

import (
	"iter"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// personalScopePrefix cannot occur in the name of a queue.
const personalScopePrefix = "~"

// PersonalScope returns the value of Secret.queue for the personal secrets of a user.
func PersonalScope(user string) string { return personalScopePrefix + user }

// IsPersonalScope reports whether a value of Secret.queue denotes a user.
func IsPersonalScope(queue string) bool { return strings.HasPrefix(queue, personalScopePrefix) }

// PersonalSecrets returns the personal secrets of a user.
func (t *Txn) PersonalSecrets(user string) []*pb.Secret {
	return slices.Collect(t.secrets.recordsWithPrefix(nulTerminatedKey(PersonalScope(user))))
}

// Secret returns the named secret of a queue, or nil. Ancestor queues are not searched.
func (s *State) Secret(queue, name string) *pb.Secret {
	return lookupRecord(s.secrets, nulTerminatedKey(queue, name))
}

// Secrets iterates over the secrets, ordered by queue and name.
func (s *State) Secrets() iter.Seq[*pb.Secret] { return s.secrets.recordsWithPrefix(nil) }

// Secret returns the named secret of a queue, or nil. Ancestor queues are not searched.
func (t *Txn) Secret(queue, name string) *pb.Secret {
	return t.secrets.record(nulTerminatedKey(queue, name))
}

// Secrets iterates over the secrets, ordered by queue and name. The transaction must not be written
// to during the iteration.
func (t *Txn) Secrets() iter.Seq[*pb.Secret] { return t.secrets.recordsWithPrefix(nil) }

// PutSecret stores a secret.
func (t *Txn) PutSecret(k *pb.Secret) { t.secrets.putRecord(nulTerminatedKey(k.Queue, k.Name), k) }

// DeleteSecret deletes a secret.
func (t *Txn) DeleteSecret(queue, name string) { t.secrets.removeRecord(nulTerminatedKey(queue, name)) }
