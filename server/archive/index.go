package archive

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// The buckets of the database. All but the first two are indexes derived from the blocks. A child
// job is a job with a parent, such as a job of an array.
var (
	bucketHeader   = []byte("header") // one ArchiveHeader
	bucketBlocks   = []byte("blocks") // block number -> log index, compressed ArchiveBlock
	bucketOrder    = []byte("order")  // submission order of a run's first job -> run
	bucketChildren = []byte("copies") // parent ID, number of a run's first child -> run
	bucketJobs     = []byte("jobs")   // ID of a top-level job -> run
	bucketNames    = []byte("names")  // name, newest first -> ID of a top-level job; also state.NumberKey and tombstoneKey -> ID
)

var buckets = [][]byte{bucketHeader, bucketBlocks, bucketOrder, bucketChildren, bucketJobs, bucketNames}

func isBucket(name []byte) bool {
	return slices.ContainsFunc(buckets, func(b []byte) bool { return bytes.Equal(b, name) })
}

// jobRun is a sequence of jobs that are adjacent in a block and were submitted consecutively,
// usually the jobs of an array. A run needs one index entry instead of one entry per job.
type jobRun struct {
	first    *pb.Job // set only while writing the indexes
	block    uint64
	offset   int // index of the first job in the block
	count    int
	gathered bool
}

// appendToRuns extends the last run with the block's next job if possible, and otherwise starts a
// new run.
func appendToRuns(runs []jobRun, e *state.ArchivedJob, at int) []jobRun {
	if n := len(runs); n > 0 && e.Job.Parent != "" {
		last := &runs[n-1]
		first := last.first
		if first.Parent == e.Job.Parent && last.gathered && e.Gathered && first.SubmitIndex == e.Job.SubmitIndex &&
			first.SubmitOrdinal+uint32(last.count) == e.Job.SubmitOrdinal {
			last.count++
			return runs
		}
	}
	return append(runs, jobRun{first: e.Job, offset: at, count: 1, gathered: e.Gathered})
}

func (r *jobRun) encode() []byte {
	b := binary.AppendUvarint(nil, r.block)
	b = binary.AppendUvarint(b, uint64(r.offset))
	b = binary.AppendUvarint(b, uint64(r.count))
	if r.gathered {
		return append(b, 1)
	}
	return append(b, 0)
}

var errCorruptIndex = damagef("invalid index entry")

func decodeJobRun(b []byte) (jobRun, error) {
	var n [3]uint64
	for i := range n {
		v, size := binary.Uvarint(b)
		if size <= 0 {
			return jobRun{}, errCorruptIndex
		}
		n[i], b = v, b[size:]
	}
	if len(b) != 1 {
		return jobRun{}, errCorruptIndex
	}
	return jobRun{block: n[0], offset: int(n[1]), count: int(n[2]), gathered: b[0] == 1}, nil
}

func uint64Key(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// submitOrderKey returns a key that sorts jobs in submission order.
func submitOrderKey(j *pb.Job) []byte {
	return binary.BigEndian.AppendUint32(uint64Key(j.GetSubmitIndex()), j.GetSubmitOrdinal())
}

// childKey returns a key that sorts the children of a parent job by number.
func childKey(parent string, n int32) []byte {
	return binary.BigEndian.AppendUint32(append([]byte(parent), 0), uint32(n))
}

// nameKey returns a key that sorts jobs with the same name newest first.
func nameKey(j *pb.Job) []byte {
	key := append([]byte(state.JobName(j.Spec)), 0)
	key = binary.BigEndian.AppendUint64(key, ^j.SubmitIndex)
	return binary.BigEndian.AppendUint32(key, ^j.SubmitOrdinal)
}

// ParseChildJobID splits a child job ID of the form <parent>_<number>.
func ParseChildJobID(id string) (parent string, n int32, ok bool) {
	at := strings.LastIndexByte(id, '_')
	if at < 0 {
		return "", 0, false
	}
	number, err := strconv.ParseInt(id[at+1:], 10, 32)
	return id[:at], int32(number), err == nil && number >= 0 && state.ChildJobID(id[:at], int32(number)) == id
}

// indexEntry is a key and value in an index bucket.
type indexEntry struct{ bucket, key, value []byte }

// indexEntries returns the index entries for the run.
func (r *jobRun) indexEntries() ([]indexEntry, error) {
	value := r.encode()
	out := []indexEntry{{bucketOrder, submitOrderKey(r.first), value}}
	if r.first.Number != 0 && !r.gathered {
		out = append(out, indexEntry{bucketNames, state.NumberKey(r.first.Number), []byte(r.first.Id)})
	}
	if r.first.Parent == "" {
		return append(out, indexEntry{bucketJobs, []byte(r.first.Id), value}, indexEntry{bucketNames, nameKey(r.first), []byte(r.first.Id)}), nil
	}
	parent, n, ok := ParseChildJobID(r.first.Id)
	if !ok || parent != r.first.Parent {
		return nil, fmt.Errorf("job %q is not a child job of %q", r.first.Id, r.first.Parent)
	}
	return append(out, indexEntry{bucketChildren, childKey(parent, n), value}), nil
}

// tombstoneKey returns the key in bucketNames that marks a job as deleted. No job name starts with "!".
func tombstoneKey(id string) []byte { return []byte("!" + id) }

// updateIndexes adds a block's runs and tombstones to the indexes, or deletes them if remove is true.
func (w *writeTx) updateIndexes(block uint64, summary blockSummary, remove bool) error {
	for _, id := range summary.deleted {
		value := []byte(id)
		if remove {
			value = nil
		}
		if err := w.set(bucketNames, tombstoneKey(id), value); err != nil {
			return err
		}
	}
	for _, r := range summary.runs {
		r.block = block
		entries, err := r.indexEntries()
		if err != nil {
			return err
		}
		for _, e := range entries {
			if remove {
				e.value = nil
			}
			if err := w.set(e.bucket, e.key, e.value); err != nil {
				return err
			}
		}
	}
	return nil
}
