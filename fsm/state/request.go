package state

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"math"
	"slices"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// RequestRecord returns the record for an idempotency key, or nil.
func (s *State) RequestRecord(id string) *pb.RequestRecord {
	text, _ := s.requests.Get([]byte(id))
	return text.decode()
}

// RequestRecord returns the record for an idempotency key, or nil.
func (t *Txn) RequestRecord(id string) *pb.RequestRecord { return t.requests.Record([]byte(id)) }

// RequestReader looks up idempotency keys and jobs. State and Txn both implement RequestReader.
type RequestReader interface {
	RequestRecord(id string) *pb.RequestRecord
	Job(id string) *pb.Job
}

// FindUserRequest returns the key under which a user's idempotency key is stored, and the record if
// there is one. The stored key is the user's key, unless another user used the same key first.
func FindUserRequest(r RequestReader, user, key string) (storedKey string, seen *pb.RequestRecord) {
	seen = r.RequestRecord(key)
	if IsTaskRequestID(key) {
		return key, seen
	}
	// Records of earlier state versions name no user.
	if seen != nil && cmp.Or(seen.User, r.Job(seen.JobId).GetUser(), user) == user {
		return key, seen
	}
	own := UserScopedRequestID(user, key)
	if ownRecord := r.RequestRecord(own); ownRecord != nil && ownRecord.User == user || seen != nil {
		return own, ownRecord
	}
	return key, nil
}

// maxRequestDigests limits the size of a RequestRecord.
const maxRequestDigests = 4

// CheckRequestDigests returns an error if a request has too many digests, or a digest of the wrong size.
func CheckRequestDigests(digests [][]byte) *pb.Fault {
	hasWrongSize := func(d []byte) bool { return len(d) != sha256.Size }
	if len(digests) <= maxRequestDigests && !slices.ContainsFunc(digests, hasWrongSize) {
		return nil
	}
	f := NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "send SHA-256 digests, or omit the field",
		"a request can have at most %d digests of %d bytes each", maxRequestDigests, sha256.Size)
	f.Field = "request_digests"
	return f
}

// MatchesRequest reports whether a record has one of the given digests. Like the record's field
// spec_sha256, digests is a concatenation of SHA-256 digests.
func MatchesRequest(record *pb.RequestRecord, digests []byte) bool {
	for stored := range slices.Chunk(record.SpecSha256, sha256.Size) {
		for digest := range slices.Chunk(digests, sha256.Size) {
			if bytes.Equal(stored, digest) {
				return true
			}
		}
	}
	return false
}

// UserRequestPrefix starts every key that UserScopedRequestID returns.
const UserRequestPrefix = "user/"

// UserScopedRequestID derives an idempotency key that no other user's key collides with.
func UserScopedRequestID(user, key string) string {
	const hashBytes = 16
	sum := sha256.Sum256([]byte(user + "\x00" + key))
	return UserRequestPrefix + hex.EncodeToString(sum[:hashBytes])
}

// PutRequestRecord stores the result for an idempotency key. The job that the request created must
// already be stored.
func (t *Txn) PutRequestRecord(r *pb.RequestRecord) {
	t.requests.PutRecord([]byte(r.RequestId), r)
	t.indexRequest(r)
}

// indexRequest makes an idempotency key eligible for garbage collection, unless the key created a
// job that is still unfinished. A retry of that request must still find the job. Keys of service
// updates are always eligible, because a service can run for years.
func (t *Txn) indexRequest(r *pb.RequestRecord) {
	if j := t.Job(r.GetJobId()); r != nil && (j == nil || IsJobFinished(j.State) || j.RequestId != r.RequestId) {
		t.requestTimes.Put(timeKey(r.TimeMs, r.RequestId), r.RequestId)
	}
}

// RequestsBefore returns up to limit collectable idempotency keys that were stored before ms,
// oldest first.
func (t *Txn) RequestsBefore(ms int64, limit int) (ids []string) {
	end := string(timeKey(max(ms, 0), ""))
	for key, id := range t.requestTimes.Root().AscendFrom(nil) {
		if len(ids) == limit || key >= end {
			break
		}
		ids = append(ids, id)
	}
	return ids
}

// DeleteRequestRecord deletes an idempotency key. A later request with the same key creates a new
// job.
func (t *Txn) DeleteRequestRecord(id string) {
	if r := t.RequestRecord(id); r != nil {
		t.requests.RemoveRecord([]byte(id))
		t.requestTimes.Remove(timeKey(r.TimeMs, id))
	}
}

// SurplusRequests returns up to limit of the oldest collectable idempotency keys. It leaves at
// least retained keys, plus one key for each unfinished job.
func (t *Txn) SurplusRequests(most, limit int) []string {
	return t.RequestsBefore(math.MaxInt64, max(min(t.requests.Len()-t.UnfinishedJobCount()-most, limit), 0))
}

// NextJobNumber allocates the next job number for a name, starting at 1. A number is never reused,
// even after the jobs or the name's sequence were deleted.
func (t *Txn) NextJobNumber(name string) uint64 {
	n := max(t.sequences.record([]byte(name)).GetNext(), 1)
	if !t.HasJobName(name) {
		n = max(t.sequences.record(nameBucketKey(name)).GetNext(), 1)
	}
	n = compat.ClusterGeneration(t.Cluster()).NextNumberAfter(n - 1)
	t.sequences.putRecord([]byte(name), &pb.NameSequence{Name: name, Next: n + 1})
	return n
}

// DeleteNameSequence deletes the sequence of a name that no stored job uses. Each name hashes to
// one of 65,536 buckets, and the bucket keeps the highest number of its deleted sequences. A name
// that is used again continues from that number.
func (t *Txn) DeleteNameSequence(name string) {
	if !t.HasJobName(name) || hasKeyWithPrefix(&t.jobNames, nulTerminatedKey(name)) {
		return
	}
	group := nameBucketKey(name)
	next := max(t.sequences.record([]byte(name)).Next, t.sequences.record(group).GetNext())
	t.sequences.removeRecord([]byte(name))
	t.sequences.putRecord(group, &pb.NameSequence{Name: string(group), Next: next})
}

// nameBucketKey returns the sequence key of a name's bucket. The key starts with a space, so it
// cannot collide with a job name.
func nameBucketKey(name string) []byte {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name)) // never fails
	return fmt.Appendf(nil, " %04x", h.Sum32()&0xffff)
}

// HasJobName reports whether a sequence of job numbers is stored for name.
func (t *Txn) HasJobName(name string) bool { return t.sequences.record([]byte(name)) != nil }

// JobNameCount returns the number of stored name sequences, including the buckets for deleted
// names.
func (t *Txn) JobNameCount() int { return t.sequences.Len() }

// HasJobName is like Txn.HasJobName.
func (s *State) HasJobName(name string) bool { return lookupRecord(s.sequences, []byte(name)) != nil }

// JobNameCount is like Txn.JobNameCount.
func (s *State) JobNameCount() int { return s.sequences.Len() }
