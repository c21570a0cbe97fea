// Package raftstore is what Raft keeps on disk: its log, its term and vote, and the snapshots. Everything is checked
// when it is opened, and nothing is written after a write that failed.
//
// It knows nothing of elections and of how a server is made. server runs Raft on it, and server/recovery reads
// it while no server runs.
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
	"llmos/transport"
	"llmos/transport/datadir"
)

// Poison remembers the first failed write of any store of this server. After it nothing
// is written any more: an fsync that failed once may falsely succeed when repeated, so
// what is on disk is known only by reading it again after a restart.
type Poison struct {
	dir   string      // data directory, for the sentence
	fatal func(error) // told once

	mu    sync.Mutex
	cause error
}

// NewPoison watches over the stores of one data directory; fatal is told of the first failed write.
func NewPoison(dir string, fatal func(error)) *Poison { return &Poison{dir: dir, fatal: fatal} }

// Check gives the error of the first failed write, nil when there was none.
func (p *Poison) Check() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.cause
}

// Write runs one write unless an earlier one failed, and keeps its failure.
func (p *Poison) Write(what string, do func() error) error {
	if err := p.Check(); err != nil {
		return err
	}
	err := do()
	if err == nil {
		return nil
	}
	p.mu.Lock()
	first := p.cause == nil
	if first {
		p.cause = DiskFault(p.dir, what, err)
	}
	cause := p.cause
	p.mu.Unlock()
	if first {
		p.fatal(cause)
	}
	return cause
}

// DiskFault says in one sentence what a failed write means and what to do.
func DiskFault(dir, what string, err error) error {
	text := err.Error() // bbolt flattens some errors to text, so the text is looked at too
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT),
		strings.Contains(text, syscall.ENOSPC.Error()), strings.Contains(text, syscall.EDQUOT.Error()):
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "%s in data directory %s: the disk is full: %w", what, dir, err).
			Hint("free space on the file system of %s, then start the server again; nothing acknowledged is lost", dir)
	case errors.Is(err, syscall.EROFS):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s in data directory %s: the file system is read-only: %w", what, dir, err).
			Hint("mount %s writable, check the kernel log for disk errors, then start the server again", dir)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "%s in data directory %s: the write failed: %w", what, dir, err).
		Hint("check the disk and the kernel log, then start the server again; if the disk is bad, replace it and join with a new token")
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// entrySum covers what Raft trusts of a stored entry. bbolt pages have no checksums, and
// an entry that has rotted on one disk must not be replicated from there.
func entrySum(l *raft.Log) uint32 {
	var head [17]byte
	binary.LittleEndian.PutUint64(head[0:], l.Index)
	binary.LittleEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	return crc32.Update(crc32.Checksum(head[:], castagnoli), castagnoli, l.Data)
}

// Logs wraps a log store: checksums on every entry, and no write after a failed one.
type Logs struct {
	raft.LogStore
	poison *Poison

	raft    atomic.Pointer[raft.Raft] // see Lead
	writing atomic.Pointer[writing]   // the last; nil: every one was waited for
}

// NewLogs wraps a log store.
func NewLogs(store raft.LogStore, p *Poison) *Logs { return &Logs{LogStore: store, poison: p} }

// StoreLog stores one entry.
func (s *Logs) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs stores entries with their checksums; all or none. A leader's may not be on the disk yet, see Stored.
func (s *Logs) StoreLogs(logs []*raft.Log) error {
	sealed := make([]*raft.Log, len(logs))
	for i, l := range logs {
		c := *l
		c.Extensions = binary.LittleEndian.AppendUint32(nil, entrySum(l))
		sealed[i] = &c
	}
	return s.store(sealed)
}

// DeleteRange removes the entries from min to max, inclusive.
func (s *Logs) DeleteRange(min, max uint64) error {
	if err := s.Settle(); err != nil {
		return err
	}
	return s.poison.Write("truncating the Raft log", func() error { return s.LogStore.DeleteRange(min, max) })
}

// GetLog reads an entry and verifies it. An entry that fails is fatal: this server must
// neither apply nor replicate it.
func (s *Logs) GetLog(index uint64, l *raft.Log) error {
	if err := s.Stored(index); err != nil {
		return err
	}
	if err := s.LogStore.GetLog(index, l); err != nil {
		return err
	}
	if err := unseal(index, l); err != nil {
		err = datadir.Corrupt(s.poison.dir, "the Raft log", err)
		s.poison.fatal(err)
		return err
	}
	return nil
}

func unseal(index uint64, l *raft.Log) error {
	if l.Index != index || len(l.Extensions) != 4 || binary.LittleEndian.Uint32(l.Extensions) != entrySum(l) {
		return fmt.Errorf("entry %d fails its checksum", index)
	}
	l.Extensions = nil
	return nil
}

// Keys under which Raft keeps the vote, and the one under which we keep both halves.
const (
	keyVoteTerm = "LastVoteTerm"
	keyVoteCand = "LastVoteCand"
	keyVote     = "llmos.vote"
)

// Stable wraps a stable store: no write after a failed one, and the two writes of a
// vote (term, then candidate) become one record, so that a crash cannot part them.
type Stable struct {
	raft.StableStore
	poison *Poison

	mu      sync.Mutex
	pending uint64 // term of a vote whose candidate has not been written yet
}

// Set stores a value. The candidate of a vote is stored together with the pending term.
func (s *Stable) Set(key, value []byte) error {
	if string(key) != keyVoteCand {
		return s.durably(func() error { return s.StableStore.Set(key, value) })
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	record := append(binary.LittleEndian.AppendUint64(nil, s.pending), value...)
	return s.durably(func() error { return s.StableStore.Set([]byte(keyVote), record) })
}

// SetUint64 stores a number. The term of a vote only waits here for its candidate: Raft
// answers a vote request after both writes, so no vote is sent before the record is durable.
func (s *Stable) SetUint64(key []byte, value uint64) error {
	if string(key) == keyVoteTerm {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.pending = value
		return s.poison.Check()
	}
	return s.durably(func() error { return s.StableStore.SetUint64(key, value) })
}

// Get reads a value; the error "not found" when there is none.
func (s *Stable) Get(key []byte) ([]byte, error) {
	if string(key) != keyVoteCand {
		return s.StableStore.Get(key)
	}
	record, err := s.vote()
	if err != nil {
		return nil, err
	}
	return record[8:], nil
}

// GetUint64 reads a number; the error "not found" when there is none.
func (s *Stable) GetUint64(key []byte) (uint64, error) {
	if string(key) != keyVoteTerm {
		return s.StableStore.GetUint64(key)
	}
	record, err := s.vote()
	if err != nil {
		return 0, err
	}
	return binary.LittleEndian.Uint64(record), nil
}

func (s *Stable) vote() ([]byte, error) {
	record, err := s.StableStore.Get([]byte(keyVote))
	if err == nil && len(record) < 8 {
		err = datadir.Corrupt(s.poison.dir, "the Raft vote", fmt.Errorf("record of %d bytes", len(record)))
		s.poison.fatal(err)
	}
	return record, err
}

// durably writes, and after a failure never returns: Raft answers a failed write of its
// term with a panic, and a stack trace is no sentence. The process is on its way out.
func (s *Stable) durably(do func() error) error {
	if err := s.poison.Write("recording Raft's term or vote", do); err != nil {
		select {}
	}
	return nil
}

// snapshotStore wraps a file snapshot store: no write after a failed one.
type snapshotStore struct {
	raft.SnapshotStore
	poison *Poison
}

// Create opens a snapshot for writing.
func (s *snapshotStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, cIndex uint64,
	t raft.Transport) (raft.SnapshotSink, error) {
	var sink raft.SnapshotSink
	err := s.poison.Write("creating a snapshot", func() (err error) {
		sink, err = s.SnapshotStore.Create(v, index, term, c, cIndex, t)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &snapshotSink{SnapshotSink: sink, poison: s.poison}, nil
}

type snapshotSink struct {
	raft.SnapshotSink
	poison *Poison
}

// Write appends to the snapshot.
func (s *snapshotSink) Write(p []byte) (n int, err error) {
	err = s.poison.Write("writing a snapshot", func() error {
		n, err = s.SnapshotSink.Write(p)
		return err
	})
	return n, err
}

// Close makes the snapshot durable and visible; the file store syncs file and directory.
func (s *snapshotSink) Close() error {
	return s.poison.Write("finishing a snapshot", s.SnapshotSink.Close)
}

const snapshotsKept = 2

// What a Raft folder holds: the file of log, term and vote, and the folder of snapshots.
const (
	File            = "raft.db"
	SnapshotsFolder = "snapshots"
)

// OpenSnapshots opens the snapshot folder below dir (the raft folder): unfinished
// snapshots of a crash are removed, and the newest is read through check before Raft
// restores it.
func OpenSnapshots(dir string, p *Poison, log hclog.Logger, check func(io.Reader) error) (raft.SnapshotStore, error) {
	folder := filepath.Join(dir, SnapshotsFolder)
	if left, err := filepath.Glob(filepath.Join(folder, "*.tmp")); err == nil {
		for _, d := range left {
			if err := os.RemoveAll(d); err != nil {
				return nil, DiskFault(p.dir, "removing an unfinished snapshot", err)
			}
		}
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, log)
	if err != nil {
		return nil, DiskFault(p.dir, "opening the snapshot folder", err)
	}
	if err := transport.SyncFolder(dir); err != nil {
		return nil, DiskFault(p.dir, "syncing the Raft folder", err)
	}
	list, err := files.List()
	if err != nil {
		return nil, datadir.Corrupt(p.dir, "the snapshot folder", err)
	}
	folders, _ := filepath.Glob(filepath.Join(folder, "*-*-*"))
	if len(folders) > 0 && len(list) == 0 {
		return nil, datadir.Corrupt(p.dir, "the snapshot", errors.New("no snapshot has readable metadata"))
	}
	if len(list) > 0 {
		if err := readSnapshot(files, list[0].ID, check); errors.Is(err, fsm.ErrOutdated) {
			return nil, OutdatedSnapshot(err)
		} else if err != nil {
			return nil, datadir.Corrupt(p.dir, "the snapshot "+list[0].ID, err)
		}
	}
	return &snapshotStore{SnapshotStore: files, poison: p}, nil
}

func readSnapshot(store raft.SnapshotStore, id string, check func(io.Reader) error) (err error) {
	defer recoverInto(&err)
	_, r, err := store.Open(id)
	if err != nil {
		return err
	}
	defer r.Close()
	return check(r)
}

// recoverInto turns a panic of a library over a damaged file into an error.
func recoverInto(err *error) {
	if r := recover(); r != nil {
		*err = fmt.Errorf("%v", r)
	}
}

// OutdatedSnapshot says that a snapshot is of a newer program.
func OutdatedSnapshot(err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "the cluster's state is newer than this program: %w", err).
		Hint("start the version of llmos that the other servers run; nothing is lost")
}
