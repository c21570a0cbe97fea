package archive

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"math"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// blockReader reads jobs within one transaction. It caches the last decoded block, because adjacent
// jobs are often read together.
type blockReader struct {
	tx     *bbolt.Tx
	number uint64
	block  *decodedBlock
}

func (r *blockReader) loadBlock(number uint64) (*decodedBlock, error) {
	if r.block == nil || r.number != number {
		b, err := readBlock(r.tx, number)
		if err != nil {
			return nil, err
		}
		r.number, r.block = number, b
	}
	return r.block, nil
}

// FindJob looks up a job by the same rules as the state: by ID, then as the newest job with that
// name, then as name_n, meaning child n of the newest job called name. It returns nil if no job
// matches.
func (a *Archive) FindJob(idOrName string) (*state.ArchivedJob, error) {
	return a.FindJobFunc(idOrName, func(*pb.Job) bool { return true })
}

// FindJobFunc is like FindJob, but skips the jobs for which accept returns false.
func (a *Archive) FindJobFunc(idOrName string, accept func(*pb.Job) bool) (found *state.ArchivedJob, err error) {
	err = a.view(func(tx *bbolt.Tx) error {
		r := &blockReader{tx: tx}
		byID, err := r.replaceNumber(idOrName)
		if err != nil {
			return err
		}
		for id := range candidateIDs(tx, byID) {
			e, err := r.findByID(id)
			if err != nil {
				return err
			}
			if e != nil && accept(e.Job) {
				found = e
				break
			}
		}
		return nil
	})
	return found, err
}

// replaceNumber converts N or N_I, where N is the number of an archived job, to an ID. It returns any
// other text unchanged.
func (r *blockReader) replaceNumber(text string) (string, error) {
	digits, _, _ := strings.Cut(text, "_")
	n, ok := state.ParseJobNumber(digits)
	if !ok {
		return text, nil
	}
	key, id := r.tx.Bucket(bucketNames).Cursor().Seek(state.NumberKey(n))
	if len(key) == 0 || key[0] != state.NumberKeyPrefix {
		return text, nil
	}
	e, err := r.findByID(string(id))
	if e == nil || err != nil {
		return text, err
	}
	return cmp.Or(state.IDOfNumber(e.Job, n), digits) + text[len(digits):], nil
}

// candidateIDs iterates over the IDs that idOrName can refer to, in the order of FindJob.
func candidateIDs(tx *bbolt.Tx, idOrName string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if !yield(idOrName) {
			return
		}
		for id := range idsWithName(tx, idOrName) {
			if !yield(id) {
				return
			}
		}
		if name, n, ok := ParseChildJobID(idOrName); ok {
			for id := range idsWithName(tx, name) {
				if !yield(state.ChildJobID(id, n)) {
					return
				}
			}
		}
	}
}

// maxJobsPerName limits how many jobs with the same name one lookup reads.
const maxJobsPerName = 100_000

// idsWithName iterates over the IDs of the jobs with the given name, newest first.
func idsWithName(tx *bbolt.Tx, name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		prefix, c := append([]byte(name), 0), tx.Bucket(bucketNames).Cursor()
		key, id := c.Seek(prefix)
		for n := 0; n < maxJobsPerName && bytes.HasPrefix(key, prefix) && yield(string(id)); n++ {
			key, id = c.Next()
		}
	}
}

// isDeleted reports whether a user deleted the job or one of its parents.
func (r *blockReader) isDeleted(id string) bool {
	names := r.tx.Bucket(bucketNames)
	for candidate := range taskconventions.JobAndParents(id) {
		if names.Get(tombstoneKey(candidate)) != nil {
			return true
		}
	}
	return false
}

func (r *blockReader) findByID(id string) (*state.ArchivedJob, error) {
	if r.isDeleted(id) {
		return nil, nil
	}
	if value := r.tx.Bucket(bucketJobs).Get([]byte(id)); value != nil {
		at, err := decodeJobRun(value)
		if err != nil {
			return nil, err
		}
		b, err := r.loadBlock(at.block)
		if err != nil {
			return nil, err
		}
		e, err := b.jobAt(at.offset, true)
		if err == nil && e.Job.Id != id {
			return nil, errCorruptIndex
		}
		return e, err
	}
	parent, n, ok := ParseChildJobID(id)
	if !ok {
		return nil, nil
	}
	c := r.tx.Bucket(bucketChildren).Cursor()
	wanted := childKey(parent, n)
	key, value := c.Seek(wanted)
	if !bytes.Equal(key, wanted) { // the job may be in the preceding run
		if key == nil {
			key, value = c.Last()
		} else {
			key, value = c.Prev()
		}
		if !bytes.HasPrefix(key, wanted[:len(parent)+1]) {
			return nil, nil
		}
	}
	at, err := decodeJobRun(value)
	if err != nil {
		return nil, err
	}
	b, err := r.loadBlock(at.block)
	if err != nil {
		return nil, err
	}
	for i := at.offset; i < at.offset+at.count; i++ {
		if e, err := b.jobAt(i, false); err != nil {
			return nil, err
		} else if e.Job.Id == id {
			return b.jobAt(i, true)
		}
	}
	return nil, nil
}

// ForEachChildJob calls visit for each archived child of parent, in numerical order, until visit
// returns false. Attempts, tasks and events are not loaded.
func (a *Archive) ForEachChildJob(parent string, visit func(*pb.Job) bool) error {
	var last *pb.Job
	visitOnce := func(e *state.ArchivedJob) bool { // a repair restarts the iteration
		if last != nil && childNumber(e.Job) <= childNumber(last) {
			return true
		}
		last = e.Job
		return visit(e.Job)
	}
	return a.view(func(tx *bbolt.Tx) error {
		r := &blockReader{tx: tx}
		prefix := append([]byte(parent), 0)
		c := tx.Bucket(bucketChildren).Cursor()
		for key, value := c.Seek(prefix); bytes.HasPrefix(key, prefix); key, value = c.Next() {
			at, err := decodeJobRun(value)
			if err != nil {
				return err
			}
			if more, err := r.forEachInRun(at, false, false, visitOnce); !more || err != nil {
				return err
			}
		}
		return nil
	})
}

func childNumber(j *pb.Job) int32 {
	_, n, _ := ParseChildJobID(j.Id)
	return n
}

// forEachInRun calls visit for each job of a run. more is false if visit stopped the iteration.
func (r *blockReader) forEachInRun(at jobRun, reverse, withRecords bool, visit func(*state.ArchivedJob) bool) (more bool, err error) {
	b, err := r.loadBlock(at.block)
	if err != nil {
		return false, err
	}
	for i := range at.count {
		if reverse {
			i = at.count - 1 - i
		}
		e, err := b.jobAt(at.offset+i, withRecords)
		if err != nil {
			return false, err
		}
		if !r.isDeleted(e.Job.Id) && !visit(e) {
			return false, nil
		}
	}
	return true, nil
}

// ListOptions selects the jobs that ListJobs returns.
type ListOptions struct {
	After        *pb.Job // continue after this job; nil starts at the beginning
	Reverse      bool    // newest first
	OmitChildren bool    // skip the jobs of arrays and the replicas of services
	Limit        int     // maximum number of jobs
	// If positive, jobs that finished before this Unix time may be omitted without being read.
	FinishedSinceMS int64
	Filter          func(*pb.Job) bool // selects the jobs to return; nil selects all
	// RecordFilter also selects the jobs to return, and can read their attempts and tasks. It may be nil.
	RecordFilter func(*state.ArchivedJob) bool
}

func (p *ListOptions) selects(e *state.ArchivedJob) bool {
	return (p.Filter == nil || p.Filter(e.Job)) && (p.RecordFilter == nil || p.RecordFilter(e))
}

// ListJobs returns the next page of jobs in submission order. p.After does not have to be in the
// archive.
func (a *Archive) ListJobs(p ListOptions) (jobs []*state.ArchivedJob, err error) {
	err = a.view(func(tx *bbolt.Tx) error {
		jobs = nil // a repair restarts the listing
		r := &blockReader{tx: tx}
		firstBlock, err := r.firstBlockSince(p.FinishedSinceMS)
		if err != nil {
			return err
		}
		if firstBlock == math.MaxUint64 {
			return nil
		}
		c := tx.Bucket(bucketOrder).Cursor()
		var from []byte
		if p.After != nil {
			from = submitOrderKey(p.After)
		}
		next := c.Next
		if p.Reverse {
			next = c.Prev
		}
		for key, value := seekFirstRun(c, from, p.Reverse); key != nil && len(jobs) < p.Limit; key, value = next() {
			at, err := decodeJobRun(value)
			if err != nil {
				return err
			}
			if p.OmitChildren && at.gathered || at.block < firstBlock {
				continue
			}
			_, err = r.forEachInRun(at, p.Reverse, true, func(e *state.ArchivedJob) bool {
				if side := bytes.Compare(submitOrderKey(e.Job), from); p.selects(e) && (from == nil || p.Reverse && side < 0 || !p.Reverse && side > 0) {
					jobs = append(jobs, e)
				}
				return len(jobs) < p.Limit
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	return jobs, err
}

// firstBlockSince returns the number of the first block that can contain a job that finished at or
// after sinceMS. Jobs are archived roughly in the order in which they finish, so the search stops
// after maxOldBlocks consecutive blocks without such a job.
func (r *blockReader) firstBlockSince(sinceMS int64) (uint64, error) {
	const maxOldBlocks = 8
	if sinceMS <= 0 {
		return 0, nil
	}
	first, old := uint64(math.MaxUint64), 0
	c := r.tx.Bucket(bucketBlocks).Cursor()
	for key, _ := c.Last(); len(key) == 8 && old < maxOldBlocks; key, _ = c.Prev() {
		number := binary.BigEndian.Uint64(key)
		b, err := r.loadBlock(number)
		if err != nil {
			return 0, err
		}
		old++
		for i := len(b.Jobs) - 1; i >= 0 && old > 0; i-- {
			e, err := b.jobAt(i, false)
			if err != nil {
				return 0, err
			}
			if e.Job.FinishedMs >= sinceMS {
				first, old = number, 0
			}
		}
	}
	return first, nil
}

// seekFirstRun moves c to the first run that may contain jobs past the key from, in the direction
// of the listing.
func seekFirstRun(c *bbolt.Cursor, from []byte, reverse bool) (key, value []byte) {
	switch {
	case from == nil && reverse:
		return c.Last()
	case from == nil:
		return c.First()
	}
	if key, _ = c.Seek(from); key == nil {
		return c.Last() // from may be in the last run
	}
	if before, run := c.Prev(); before != nil { // from may be in the preceding run
		return slices.Clone(before), run
	}
	if reverse {
		return nil, nil
	}
	return c.First()
}
