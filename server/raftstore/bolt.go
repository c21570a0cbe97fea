package raftstore

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"llmos/transport/datadir"
)

// boltLockTimeout limits the wait for bbolt's file lock. The server already holds the data
// directory lock.
const boltLockTimeout = 2 * time.Second

// boltOptions returns the bbolt options for the Raft log. The freelist is a map and is not synced.
// With the defaults, single appends become about 20 times slower after a burst of writes and a log
// truncation. fsync stays enabled.
func boltOptions(readOnly bool) *bbolt.Options {
	return &bbolt.Options{Timeout: boltLockTimeout, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, ReadOnly: readOnly}
}

// Open opens the log store and stable store in dir, the Raft directory. It verifies the whole file
// before opening the file for writing. snapshotIndex is the index of the latest snapshot. All later
// entries must be present.
func Open(dir string, p *WriteGuard, snapshotIndex uint64) (*LogStore, *StableStore, *raftboltdb.BoltStore, error) {
	path := filepath.Join(dir, DBFile)
	if _, err := os.Stat(path); err == nil {
		if err := verifyBoltFile(path); err != nil {
			return nil, nil, nil, classifyOpenError(p.dir, err)
		}
	}
	bolt, err := openBoltFile(path)
	if err != nil {
		return nil, nil, nil, classifyOpenError(p.dir, err)
	}
	logs := NewLogStore(bolt, p)
	if err := verifyLogEntries(bolt, snapshotIndex); err != nil {
		bolt.Close()
		return nil, nil, nil, datadir.CorruptError(p.dir, "the Raft log", err)
	}
	return logs, &StableStore{StableStore: bolt, guard: p}, bolt, nil
}

// classifyOpenError distinguishes operating system errors from corruption.
func classifyOpenError(dir string, err error) error {
	for _, known := range []error{fs.ErrPermission, syscall.ENOSPC, syscall.EROFS, syscall.EDQUOT, bolterrors.ErrTimeout} {
		if errors.Is(err, known) {
			return DiskWriteError(dir, "opening the Raft log", err)
		}
	}
	return datadir.CorruptError(dir, "the Raft log", err)
}

// OpenReadOnly opens the Raft database of a stopped server for reading.
func OpenReadOnly(path string) (*raftboltdb.BoltStore, error) {
	return raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: boltOptions(true), MsgpackUseNewTimeFormat: true})
}

func openBoltFile(path string) (store *raftboltdb.BoltStore, err error) {
	defer recoverAsError(&err)
	return raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: boltOptions(false), MsgpackUseNewTimeFormat: true})
}

// verifyBoltFile reads every data page on the calling goroutine, where bbolt panics and memory
// faults from a truncated file can be recovered. Opening the file for writing walks the same pages
// on another goroutine, where a panic would crash the process.
func verifyBoltFile(path string) (err error) {
	defer recoverAsError(&err)
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.Size() == 0 {
		return nil // crash before the first write; bbolt initializes the file
	}
	db, err := bbolt.Open(path, 0o600, boltOptions(true))
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bbolt.Tx) error {
		if tx.Size() > info.Size() {
			return fmt.Errorf("the file is truncated: the size is %d bytes, expected at least %d", info.Size(), tx.Size())
		}
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(k, v []byte) error {
				if v == nil {
					return fmt.Errorf("database bucket %q contains an unexpected nested bucket", name)
				}
				runtime.KeepAlive(crc32.ChecksumIEEE(k) ^ crc32.ChecksumIEEE(v)) // forces a read of every byte
				return nil
			})
		})
	})
}

// verifyLogEntries verifies the checksum of every entry, and that no entry after the snapshot is
// missing.
func verifyLogEntries(store raft.LogStore, snapshotIndex uint64) (err error) {
	defer recoverAsError(&err)
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	first, err := store.FirstIndex()
	if err != nil {
		return err
	}
	last, err := store.LastIndex()
	if err != nil {
		return err
	}
	if last == 0 {
		return nil
	}
	if first > snapshotIndex+1 {
		return fmt.Errorf("entries %d to %d, which follow the latest snapshot, are missing", snapshotIndex+1, first-1)
	}
	for i := first; i <= last; i++ {
		var l raft.Log
		err := store.GetLog(i, &l)
		if errors.Is(err, raft.ErrLogNotFound) && i <= snapshotIndex {
			continue // a snapshot installed by the leader leaves a gap below its index
		}
		if err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		if err := verifyAndStripChecksum(i, &l); err != nil {
			return err
		}
	}
	return nil
}
