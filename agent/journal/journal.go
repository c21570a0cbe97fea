// Package journal durably records the tasks that are assigned to this node. The agent journals a
// task before starting it. After a crash, the agent therefore knows every task that may be running
// and never starts one twice. A task's status is stored in the task's directory, not in the
// journal.
//
// The journal is a single file of frames, one for each write. format.go describes the frames.
// [Open] truncates a write that a crash has torn and rejects all other damage. replay.go explains
// how the two differ.
package journal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport/datadir"
)

const (
	journalFile        = "log"
	minCompactionBytes = 1 << 20 // a smaller journal is never compacted
	compactionFactor   = 4       // compact when the file is this many times the size of its live records
)

// Journal is an open journal file. It is safe for concurrent use.
type Journal struct {
	mu     sync.Mutex
	path   string
	file   *os.File
	size   int64 // total size of the complete records
	synced int64 // size of the file at the last sync
	tasks  map[string]*pb.Assignment
	index  uint64
	err    error // first unrecoverable error, such as a failed sync; all later writes fail with it
}

// Open opens the journal in dir, creating it if necessary, and truncates a torn write.
func Open(dir string) (*Journal, error) {
	return OpenChecked(dir, func([]*pb.Assignment) error { return nil })
}

// OpenChecked is like Open, but calls confirmTorn with the remaining assignments before it
// truncates the file. Corruption that zeroes the last write looks like a torn write. If confirmTorn
// returns evidence of such corruption, OpenChecked fails and leaves the file unchanged.
func OpenChecked(dir string, confirmTorn func(kept []*pb.Assignment) error) (*Journal, error) {
	j := &Journal{path: filepath.Join(dir, journalFile), tasks: map[string]*pb.Assignment{}}
	data, err := os.ReadFile(j.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, datadir.UnusableError(dir, err)
	}
	if j.size, err = j.replay(data); err == nil && j.size < int64(len(data)) {
		kept, _ := j.Assignments()
		err = confirmTorn(kept)
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the journal %s is corrupt: %w", j.path, err).
			Hint("stop this node's tasks, remove the journal directory and restart the agent; llmos then restarts the affected jobs")
	}
	if j.file, err = os.OpenFile(j.path, os.O_CREATE|os.O_RDWR, 0o600); err != nil {
		return nil, datadir.UnusableError(dir, err)
	}
	if err = j.file.Truncate(j.size); err == nil {
		err = j.file.Sync()
	}
	if err == nil {
		err = atomicfile.SyncDir(dir)
	}
	if err != nil {
		return nil, errors.Join(datadir.UnusableError(dir, err), j.file.Close())
	}
	j.synced = j.size
	return j, nil
}

// RecordAssignments durably records the assignments and the index of their desired state, with one
// write and one sync. On error, the caller must treat none of them as recorded.
func (j *Journal) RecordAssignments(index uint64, assignments []*pb.Assignment) error {
	var buf []byte
	for _, a := range assignments {
		body, err := proto.Marshal(a)
		if err != nil {
			return fmt.Errorf("cannot record task %s in the journal: %w", a.GetTask().GetId(), err)
		}
		if len(body) >= maxRecordBytes {
			return fmt.Errorf("cannot record task %s in the journal: its assignment is too large (%d bytes)", a.GetTask().GetId(), len(body))
		}
		buf = appendRecord(buf, kindAssigned, body)
	}
	buf = appendRecord(buf, kindIndex, binary.AppendUvarint(nil, index))
	return j.writeAndSync(buf, func() {
		for _, a := range assignments {
			j.tasks[a.GetTask().GetId()] = a
		}
		j.index = max(j.index, index)
	})
}

// RemoveTasks removes tasks from the journal. The write is not synced, because a task that
// reappears after a crash is just reported and removed again.
func (j *Journal) RemoveTasks(ids []string) error {
	var buf []byte
	for _, id := range ids {
		buf = appendRecord(buf, kindRemoved, []byte(id))
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.writeRecords(buf); err != nil {
		return err
	}
	for _, id := range ids {
		delete(j.tasks, id)
	}
	return j.compactIfNeeded()
}

func (j *Journal) writeAndSync(buf []byte, done func()) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	before := j.size
	if err := j.writeRecords(buf); err != nil {
		return err
	}
	if err := j.file.Sync(); err != nil {
		// After a failed sync the file's state on disk is unknown, and another sync cannot repair
		// it.
		j.size = before
		j.err = fmt.Errorf("sync the journal: %w", err)
		return j.err
	}
	j.synced = j.size
	done()
	return nil
}

// writeRecords appends the records in buf as one frame. If the write fails, for example on a full
// disk, it truncates the partial data.
func (j *Journal) writeRecords(buf []byte) error {
	if j.err != nil {
		return j.err
	}
	buf = encodeFrame(buf, j.synced)
	if _, err := j.file.WriteAt(buf, j.size); err != nil {
		if terr := j.file.Truncate(j.size); terr != nil {
			j.err = fmt.Errorf("repair the journal: %w", terr)
		}
		return fmt.Errorf("write the journal: %w", err)
	}
	j.size += int64(len(buf))
	return nil
}

// compactIfNeeded rewrites the journal if it is much larger than its live records.
func (j *Journal) compactIfNeeded() error {
	if j.size < minCompactionBytes {
		return nil
	}
	var buf []byte
	for _, id := range slices.Sorted(maps.Keys(j.tasks)) {
		body, err := proto.Marshal(j.tasks[id])
		if err != nil {
			return fmt.Errorf("compact the journal: %w", err)
		}
		buf = appendRecord(buf, kindAssigned, body)
	}
	buf = appendRecord(buf, kindIndex, binary.AppendUvarint(nil, j.index))
	if j.size < int64(len(buf))*compactionFactor {
		return nil
	}
	buf = encodeFrame(buf, int64(frameHeaderBytes+len(buf))) // the file appears only after its sync
	if err := atomicfile.Write(j.path, buf, 0o600); err != nil {
		return fmt.Errorf("compact the journal: %w", err)
	}
	f, err := os.OpenFile(j.path, os.O_RDWR, 0o600)
	if err != nil {
		j.err = fmt.Errorf("open the compacted journal: %w", err)
		return j.err
	}
	_ = j.file.Close()
	j.file, j.size, j.synced = f, int64(len(buf)), int64(len(buf))
	return nil
}

// Assignments returns the journaled assignments, sorted by task ID, and the latest desired state
// index.
func (j *Journal) Assignments() ([]*pb.Assignment, uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	byTaskID := func(a, b *pb.Assignment) int { return cmp.Compare(a.GetTask().GetId(), b.GetTask().GetId()) }
	return slices.SortedFunc(maps.Values(j.tasks), byTaskID), j.index
}

func (j *Journal) Close() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.file.Close()
}
