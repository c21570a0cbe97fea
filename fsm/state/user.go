package state

import (
	"cmp"
	"iter"

	pb "llmos/proto/llmos/v1"
)

var accessPolicyKey = []byte("access")

// User returns the user with the given ID, or nil.
func (s *State) User(id string) *pb.Person { return lookupRecord(s.users, []byte(id)) }

// Users iterates over the users in ID order.
func (s *State) Users() iter.Seq[*pb.Person] { return s.users.recordsWithPrefix(nil) }

// AccessPolicy returns the access policy, which holds the role grants. It returns nil if no policy
// was ever stored.
func (s *State) AccessPolicy() *pb.AccessPolicy { return lookupRecord(s.access, accessPolicyKey) }

// AccessVersion returns a comparable value that changes whenever the users or the access policy
// change. The value keeps no other part of the state in memory, so it can serve as a cache key.
func (s *State) AccessVersion() [2]any { return [2]any{s.users, s.access} }

// User returns the user with the given ID, or nil.
func (t *Txn) User(id string) *pb.Person { return t.users.record([]byte(id)) }

// Users iterates over the users in ID order. The transaction must not be written to during the
// iteration.
func (t *Txn) Users() iter.Seq[*pb.Person] { return t.users.recordsWithPrefix(nil) }

// ByUserSuffix returns " by NAME" for a user ID, or "" for an empty ID. The suffix has the ID
// instead of the name if the user has no record, or before stateversion.PlainText.
func (t *Txn) ByUserSuffix(id string) string {
	if id == "" {
		return ""
	}
	if t.UsesReleasedWording() {
		return " by " + id
	}
	return " by " + cmp.Or(t.User(id).GetName(), id)
}

// PutUser stores a user record.
func (t *Txn) PutUser(p *pb.Person) {
	t.accessWrites++
	t.users.putRecord([]byte(p.Id), p)
}

// A TxnAccessVersion identifies the users and the access policy that a transaction sees.
type TxnAccessVersion struct {
	base   [2]any
	index  uint64
	writes int
}

// AccessVersion is like State.AccessVersion. Transactions that write no access records have equal
// versions, if their states have.
func (t *Txn) AccessVersion() TxnAccessVersion {
	version := TxnAccessVersion{base: t.base.AccessVersion(), writes: t.accessWrites}
	if t.accessWrites > 0 {
		version.index = t.index
	}
	return version
}

// AccessPolicy returns the access policy, which holds the role grants. It returns nil if no policy
// was ever stored.
func (t *Txn) AccessPolicy() *pb.AccessPolicy { return t.access.record(accessPolicyKey) }

// PutAccessPolicy stores the access policy and sets its ModifyIndex.
func (t *Txn) PutAccessPolicy(p *pb.AccessPolicy) {
	p.ModifyIndex = t.index
	t.accessWrites++
	t.access.putRecord(accessPolicyKey, p)
}
