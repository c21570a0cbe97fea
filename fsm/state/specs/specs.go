// Package specs has jobs that ask the same share one spec, which never changes: a long queue is mostly such jobs. It decides
// nothing, and what it forgets costs memory alone. Packages fsm and fsm/state use it for what they store.
package specs

import (
	"crypto/sha256"
	"iter"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// Limits of what is remembered.
const (
	young    = 512      // specs; as many older ones are remembered beside them
	sizeMost = 16 << 10 // bytes of a spec
)

// Known are specs that were stored lately. The zero value knows none. It belongs to one goroutine.
type Known struct {
	recent, older        map[[32]byte]*pb.JobSpec
	text                 []byte // a buffer
	user, reason, parent string // of the job that was shared last
}

// Same gives the stored spec that is equal to one, or that one, which is stored now. It is told by the hash of its encoding.
func (k *Known) Same(spec *pb.JobSpec, hash [32]byte, size int) *pb.JobSpec {
	if size > sizeMost {
		return spec
	}
	if stored := k.recent[hash]; stored != nil {
		return stored
	}
	if stored := k.older[hash]; stored != nil {
		spec = stored
	}
	if k.recent == nil || len(k.recent) >= young {
		k.recent, k.older = make(map[[32]byte]*pb.JobSpec, young), k.recent
	}
	k.recent[hash] = spec
	return spec
}

// Shared has the jobs among the records of a snapshot share what is equal.
func Shared(records iter.Seq2[*pb.SnapshotRecord, error]) iter.Seq2[*pb.SnapshotRecord, error] {
	return func(yield func(*pb.SnapshotRecord, error) bool) {
		var known Known
		for rec, err := range records {
			known.Share(rec.GetJob())
			if !yield(rec, err) {
				return
			}
		}
	}
}

// Share gives a job that was just read, and that nobody else has yet, the spec that others have, and the words of the job
// before it; nil: there is none.
func (k *Known) Share(job *pb.Job) {
	if job.GetSpec() == nil {
		return
	}
	share(&job.User, &k.user)
	share(&job.Reason, &k.reason)
	share(&job.Parent, &k.parent)
	text, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(k.text[:0], job.Spec)
	if k.text = text; err == nil {
		job.Spec = k.Same(job.Spec, sha256.Sum256(text), len(text))
	}
}

// share has a text be the very same as the last one, if they are equal.
func share(text, last *string) {
	if *text != *last {
		*last = *text
	}
	*text = *last
}
