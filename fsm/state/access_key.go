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
func (t *Txn) PutAccessKey(k *pb.AccessKey) {
	t.unindexAccessKey(t.AccessKey(k.Id))
	t.accessKeys.putRecord([]byte(k.Id), k)
	t.indexAccessKey(k)
}

// AccessKeysOfAttempt returns the IDs of the API keys that the tasks of an attempt created.
func (t *Txn) AccessKeysOfAttempt(jobID string, epoch uint64) []string {
	return t.attemptKeys.ValuesWithPrefix(attemptKey(jobID, epoch), -1)
}

// AccessKeysExpiredBefore returns the IDs of up to limit API keys that expired before ms.
func (t *Txn) AccessKeysExpiredBefore(ms int64, limit int) []string {
	return t.accessKeys.matchingKeys(nil, limit, func(k *pb.AccessKey) bool { return k.ExpiresMs > 0 && k.ExpiresMs < ms })
}

// DeleteAccessKey deletes an API key.
func (t *Txn) DeleteAccessKey(id string) {
	t.unindexAccessKey(t.AccessKey(id))
	t.accessKeys.removeRecord([]byte(id))
}

func (t *Txn) indexAccessKey(k *pb.AccessKey) {
	if k.GetPersonal().GetJobId() != "" {
		t.attemptKeys.Put(attemptIndexKey(k), k.Id)
	}
}

func (t *Txn) unindexAccessKey(k *pb.AccessKey) {
	if k.GetPersonal().GetJobId() != "" {
		t.attemptKeys.Remove(attemptIndexKey(k))
	}
}

func attemptIndexKey(k *pb.AccessKey) []byte {
	return append(attemptKey(k.Personal.JobId, k.Personal.Epoch), k.Id...)
}

func (r *Restorer) addAccessKey(k *pb.AccessKey) error {
	if err := loadRecord(r, &r.txn.accessKeys, []byte(k.GetId()), k); err != nil {
		return err
	}
	r.txn.indexAccessKey(k)
	return nil
}
