package archive

import (
	"bytes"
	"slices"

	"go.etcd.io/bbolt"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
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
func (a *Archive) FindJob(idOrName string) (found *state.ArchivedJob, err error) {
	err = a.view(func(tx *bbolt.Tx) error {
		r := &blockReader{tx: tx}
		if found, err = r.findByID(idOrName); found != nil || err != nil {
			return err
		}
		if id := newestJobID(tx, idOrName); id != "" {
			found, err = r.findByID(id)
			return err
		}
		if name, n, ok := ParseChildJobID(idOrName); ok {
			if id := newestJobID(tx, name); id != "" {
				found, err = r.findByID(state.ChildJobID(id, n))
			}
		}
		return err
	})
	return found, err
}

// newestJobID returns the ID of the newest job with the given name, or "" if there is none.
func newestJobID(tx *bbolt.Tx, name string) string {
	prefix := append([]byte(name), 0)
	key, id := tx.Bucket(bucketNames).Cursor().Seek(prefix)
	if !bytes.HasPrefix(key, prefix) {
		return ""
	}
	return string(id)
}

func (r *blockReader) findByID(id string) (*state.ArchivedJob, error) {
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
		if err != nil || !visit(e) {
			return false, err
		}
	}
	return true, nil
}

// ListOptions selects the jobs that ListJobs returns.
type ListOptions struct {
	After        *pb.Job            // continue after this job; nil starts at the beginning
	Reverse      bool               // newest first
	OmitChildren bool               // skip the jobs of arrays and the replicas of services
	Limit        int                // maximum number of jobs
	Filter       func(*pb.Job) bool // selects the jobs to return; nil selects all
}

// ListJobs returns the next page of jobs in submission order. p.After does not have to be in the
// archive.
func (a *Archive) ListJobs(p ListOptions) (jobs []*state.ArchivedJob, err error) {
	err = a.view(func(tx *bbolt.Tx) error {
		jobs = nil // a repair restarts the listing
		r := &blockReader{tx: tx}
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
			if p.OmitChildren && at.gathered {
				continue
			}
			_, err = r.forEachInRun(at, p.Reverse, true, func(e *state.ArchivedJob) bool {
				if side := bytes.Compare(submitOrderKey(e.Job), from); (p.Filter == nil || p.Filter(e.Job)) && (from == nil || p.Reverse && side < 0 || !p.Reverse && side > 0) {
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
