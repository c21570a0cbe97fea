package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"llmos/fsm"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport/datadir"
)

// WriteGuard records the first failed write to any of the server's stores and rejects all later
// writes. A retry of a failed fsync can falsely succeed, so only a restart that reads the files
// again can establish their contents.
type WriteGuard struct {
	dir   string      // data directory, for error messages
	fatal func(error) // called when a store fails

	mu    sync.Mutex
	cause error
}

// NewWriteGuard returns a guard for the stores of one data directory. fatal is called with the
// first write error, or when a store detects corruption.
func NewWriteGuard(dir string, fatal func(error)) *WriteGuard {
	return &WriteGuard{dir: dir, fatal: fatal}
}

// Err returns the error of the first failed write, or nil.
func (g *WriteGuard) Err() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.cause
}

// Write calls do unless an earlier write failed. If do fails, Write records the error.
func (g *WriteGuard) Write(operation string, do func() error) error {
	if err := g.Err(); err != nil {
		return err
	}
	err := do()
	if err == nil {
		return nil
	}
	g.mu.Lock()
	first := g.cause == nil
	if first {
		g.cause = DiskWriteError(g.dir, operation, err)
	}
	cause := g.cause
	g.mu.Unlock()
	if first {
		g.fatal(cause)
	}
	return cause
}

// DiskWriteError returns a user-facing error for a failed write, with the cause and a remedy.
func DiskWriteError(dir, operation string, err error) error {
	text := err.Error() // bbolt converts some errors to strings, so match the text too
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT),
		strings.Contains(text, syscall.ENOSPC.Error()), strings.Contains(text, syscall.EDQUOT.Error()):
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "failed while %s in data directory %s: the disk is full: %w", operation, dir, err).
			Hint("free space on the filesystem that contains %s, then start the server again; no acknowledged write is lost", dir)
	case errors.Is(err, syscall.EROFS):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "failed while %s in data directory %s: the filesystem is read-only: %w", operation, dir, err).
			Hint("remount %s as writable, check the kernel log for disk errors, then start the server again", dir)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "failed while %s in data directory %s: %w", operation, dir, err).
		Hint("check the disk and the kernel log, then start the server again; if the disk has failed, replace the disk and rejoin with a new token")
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// entryChecksum returns a CRC of an entry's index, term, type and data. bbolt pages have no
// checksums, and an entry corrupted on one disk must not be replicated.
func entryChecksum(l *raft.Log) uint32 {
	var prefix [17]byte
	binary.LittleEndian.PutUint64(prefix[0:], l.Index)
	binary.LittleEndian.PutUint64(prefix[8:], l.Term)
	prefix[16] = byte(l.Type)
	return crc32.Update(crc32.Checksum(prefix[:], castagnoli), castagnoli, l.Data)
}

// LogStore wraps a raft.LogStore. It adds a checksum to every entry and rejects writes after a
// failed write.
type LogStore struct {
	raft.LogStore
	guard *WriteGuard

	raft           atomic.Pointer[raft.Raft]  // set by EnableAsyncLeaderWrites
	lastAsyncWrite atomic.Pointer[asyncWrite] // nil if all writes have been synchronous
}

// NewLogStore returns a LogStore that wraps store.
func NewLogStore(store raft.LogStore, p *WriteGuard) *LogStore {
	return &LogStore{LogStore: store, guard: p}
}

// StoreLog stores one entry.
func (s *LogStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs atomically stores entries with their checksums. On the leader, the entries may not be
// durable when StoreLogs returns; see WaitDurable.
func (s *LogStore) StoreLogs(logs []*raft.Log) error {
	checksummed := make([]*raft.Log, len(logs))
	for i, l := range logs {
		c := *l
		c.Extensions = binary.LittleEndian.AppendUint32(nil, entryChecksum(l))
		checksummed[i] = &c
	}
	return s.writeEntries(checksummed)
}

// DeleteRange removes the entries from min to max, inclusive.
func (s *LogStore) DeleteRange(min, max uint64) error {
	if err := s.WaitAllDurable(); err != nil {
		return err
	}
	return s.guard.Write("truncating the Raft log", func() error { return s.LogStore.DeleteRange(min, max) })
}

// GetLog reads an entry and verifies the checksum. A mismatch is fatal, because the server must not
// apply or replicate a corrupt entry.
func (s *LogStore) GetLog(index uint64, l *raft.Log) error {
	if err := s.WaitDurable(index); err != nil {
		return err
	}
	if err := s.LogStore.GetLog(index, l); err != nil {
		return err
	}
	if err := verifyAndStripChecksum(index, l); err != nil {
		err = datadir.CorruptError(s.guard.dir, "the Raft log", err)
		s.guard.fatal(err)
		return err
	}
	return nil
}

func verifyAndStripChecksum(index uint64, l *raft.Log) error {
	if l.Index != index || len(l.Extensions) != 4 || binary.LittleEndian.Uint32(l.Extensions) != entryChecksum(l) {
		return fmt.Errorf("checksum mismatch in entry %d", index)
	}
	l.Extensions = nil
	return nil
}

// The two keys under which Raft stores a vote, and the key of the combined record.
const (
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
	keyVote          = "llmos.vote"
)

// StableStore wraps a raft.StableStore and rejects writes after a failed write. Raft stores a vote
// in two writes, term and then candidate. StableStore combines both into one record, so a crash
// cannot leave half a vote.
type StableStore struct {
	raft.StableStore
	guard *WriteGuard

	mu              sync.Mutex
	pendingVoteTerm uint64 // term of a vote whose candidate has not been written yet
}

// Set stores a value. The candidate of a vote is stored together with the pending term.
func (s *StableStore) Set(key, value []byte) error {
	if string(key) != keyVoteCandidate {
		return s.writeOrBlockForever(func() error { return s.StableStore.Set(key, value) })
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	record := append(binary.LittleEndian.AppendUint64(nil, s.pendingVoteTerm), value...)
	return s.writeOrBlockForever(func() error { return s.StableStore.Set([]byte(keyVote), record) })
}

// SetUint64 stores a number. The term of a vote is buffered until Set stores the candidate. Raft
// responds to a vote request only after both calls, so no vote is sent before the record is
// durable.
func (s *StableStore) SetUint64(key []byte, value uint64) error {
	if string(key) == keyVoteTerm {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.pendingVoteTerm = value
		return s.guard.Err()
	}
	return s.writeOrBlockForever(func() error { return s.StableStore.SetUint64(key, value) })
}

// Get returns the value for key, or the error "not found".
func (s *StableStore) Get(key []byte) ([]byte, error) {
	if string(key) != keyVoteCandidate {
		return s.StableStore.Get(key)
	}
	record, err := s.readVote()
	if err != nil {
		return nil, err
	}
	return record[8:], nil
}

// GetUint64 returns the number for key, or the error "not found".
func (s *StableStore) GetUint64(key []byte) (uint64, error) {
	if string(key) != keyVoteTerm {
		return s.StableStore.GetUint64(key)
	}
	record, err := s.readVote()
	if err != nil {
		return 0, err
	}
	return binary.LittleEndian.Uint64(record), nil
}

func (s *StableStore) readVote() ([]byte, error) {
	record, err := s.StableStore.Get([]byte(keyVote))
	if err == nil && len(record) < 8 {
		err = datadir.CorruptError(s.guard.dir, "the Raft vote", fmt.Errorf("the record is only %d bytes long", len(record)))
		s.guard.fatal(err)
	}
	return record, err
}

// writeOrBlockForever performs a write and blocks forever if the write fails. Raft panics if it
// cannot store the term, and the stack trace would hide the real error. The guard has already
// started the server's shutdown.
func (s *StableStore) writeOrBlockForever(do func() error) error {
	if err := s.guard.Write("saving the Raft term or vote", do); err != nil {
		select {}
	}
	return nil
}

// guardedSnapshotStore wraps a snapshot store and rejects writes after a failed write.
type guardedSnapshotStore struct {
	raft.SnapshotStore
	guard *WriteGuard
}

// Create opens a snapshot for writing.
func (s *guardedSnapshotStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, cIndex uint64,
	t raft.Transport) (raft.SnapshotSink, error) {
	var sink raft.SnapshotSink
	err := s.guard.Write("creating a snapshot", func() (err error) {
		sink, err = s.SnapshotStore.Create(v, index, term, c, cIndex, t)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &guardedSnapshotSink{SnapshotSink: sink, guard: s.guard}, nil
}

type guardedSnapshotSink struct {
	raft.SnapshotSink
	guard *WriteGuard
}

// Write appends to the snapshot.
func (s *guardedSnapshotSink) Write(p []byte) (n int, err error) {
	err = s.guard.Write("writing a snapshot", func() error {
		n, err = s.SnapshotSink.Write(p)
		return err
	})
	return n, err
}

// Close makes the snapshot durable and visible. The underlying store syncs the file and the
// directory.
func (s *guardedSnapshotSink) Close() error {
	return s.guard.Write("finalizing a snapshot", s.SnapshotSink.Close)
}

const retainedSnapshots = 2

// Contents of the Raft directory: the database with the log, term and vote, and the snapshot
// directory.
const (
	DBFile       = "raft.db"
	SnapshotsDir = "snapshots"
)

// OpenSnapshots opens the snapshot store in dir, the Raft directory. It removes incomplete
// snapshots left by a crash, and calls check on the latest snapshot before Raft restores that
// snapshot.
func OpenSnapshots(dir string, p *WriteGuard, log hclog.Logger, check func(io.Reader) error) (raft.SnapshotStore, error) {
	snapshotDir := filepath.Join(dir, SnapshotsDir)
	if unfinished, err := filepath.Glob(filepath.Join(snapshotDir, "*.tmp")); err == nil {
		for _, d := range unfinished {
			if err := os.RemoveAll(d); err != nil {
				return nil, DiskWriteError(p.dir, "removing an incomplete snapshot", err)
			}
		}
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, retainedSnapshots, log)
	if err != nil {
		return nil, DiskWriteError(p.dir, "opening the snapshot directory", err)
	}
	if err := atomicfile.SyncDir(dir); err != nil {
		return nil, DiskWriteError(p.dir, "syncing the Raft directory", err)
	}
	list, err := files.List()
	if err != nil {
		return nil, datadir.CorruptError(p.dir, "the snapshot directory", err)
	}
	snapshotDirs, _ := filepath.Glob(filepath.Join(snapshotDir, "*-*-*"))
	if len(snapshotDirs) > 0 && len(list) == 0 {
		return nil, datadir.CorruptError(p.dir, "the snapshot", errors.New("no snapshot has readable metadata"))
	}
	if len(list) > 0 {
		if err := readSnapshot(files, list[0].ID, check); errors.Is(err, fsm.ErrOutdated) {
			return nil, NewerSnapshotError(err)
		} else if err != nil {
			return nil, datadir.CorruptError(p.dir, "the snapshot "+list[0].ID, err)
		}
	}
	return &guardedSnapshotStore{SnapshotStore: files, guard: p}, nil
}

func readSnapshot(store raft.SnapshotStore, id string, check func(io.Reader) error) (err error) {
	defer recoverAsError(&err)
	_, r, err := store.Open(id)
	if err != nil {
		return err
	}
	defer r.Close()
	return check(r)
}

// recoverAsError converts a library panic over a corrupt file to an error. It must be deferred.
func recoverAsError(err *error) {
	if r := recover(); r != nil {
		*err = fmt.Errorf("%v", r)
	}
}

// NewerSnapshotError returns the error for a snapshot that requires a newer binary.
func NewerSnapshotError(err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "the cluster state was written by a newer llmos version: %w", err).
		Hint("use the same llmos version as the other servers; no data is lost")
}
