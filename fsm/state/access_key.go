package state

import (
	"iter"

	pb "llmos/proto/llmos/v1"
)

// KeyQueues returns the queues whose subtrees an API key may use. The queue "" stands for all queues.
func KeyQueues(k *pb.AccessKey) []string {
	return append([]string{k.Queue}, k.GetPersonal().GetOtherQueues()...)
}

// KeyNameScope returns a value that is equal for API keys that must have different names. Each user
// has separate names for personal keys.
func KeyNameScope(k *pb.AccessKey) string {
	if k.Personal == nil {
		return k.Queue
	}
	return k.Queue + "\x00" + k.User
}

// AccessKey returns the API key with the given ID, or nil.
func (s *State) AccessKey(id string) *pb.AccessKey { return lookupRecord(s.accessKeys, []byte(id)) }

// AccessKeys iterates over the API keys in ID order.
func (s *State) AccessKeys() iter.Seq[*pb.AccessKey] { return s.accessKeys.recordsWithPrefix(nil) }

// AccessKey returns the API key with the given ID, or nil.
func (t *Txn) AccessKey(id string) *pb.AccessKey { return t.accessKeys.record([]byte(id)) }

// AccessKeys iterates over the API keys in ID order. The number of keys is bounded, so a full scan
// is cheap. The transaction must not be written to during the iteration.
func (t *Txn) AccessKeys() iter.Seq[*pb.AccessKey] { return t.accessKeys.recordsWithPrefix(nil) }

// PutAccessKey stores an API key.
func (t *Txn) PutAccessKey(k *pb.AccessKey) { t.accessKeys.putRecord([]byte(k.Id), k) }

// AccessKeysExpiredBefore returns the IDs of up to limit API keys that expired before ms.
func (t *Txn) AccessKeysExpiredBefore(ms int64, limit int) []string {
	return t.accessKeys.matchingKeys(nil, limit, func(k *pb.AccessKey) bool { return k.ExpiresMs > 0 && k.ExpiresMs < ms })
}

// DeleteAccessKey deletes an API key.
func (t *Txn) DeleteAccessKey(id string) { t.accessKeys.removeRecord([]byte(id)) }
