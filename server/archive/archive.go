package archive

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// RetentionLimits limit how many jobs an archive keeps. All servers must use the same limits, so
// that all archives drop the same jobs.
type RetentionLimits struct {
	MaxAge   time.Duration // maximum time between the end of a job and the end of the newest job
	MaxBytes int64         // maximum uncompressed size of all jobs; the size on disk is a tenth or less
}

// DefaultRetention keeps one year of jobs, up to 16 GiB before compression (about ten million
// jobs).
var DefaultRetention = RetentionLimits{MaxAge: 365 * 24 * time.Hour, MaxBytes: 16 << 30}

const (
	boltLockTimeout = 2 * time.Second // for bbolt's file lock; the server already holds the data directory lock
	initialMmapSize = 64 << 20        // bytes of address space; growing the mapping waits for open readers
	corruptSuffix   = ".broken"       // appended to the name of a damaged file
	partialSuffix   = ".part"         // appended to the name of a file that is being rebuilt
	receivedSuffix  = ".received"     // appended to the name of the file that holds a staged import
)

// Archive stores the finished jobs that have left the state. A nil Archive reads as empty. An
// Archive is safe for concurrent use, but only one import may be in progress.
type Archive struct {
	path   string
	limits RetentionLimits
	report func(damage error)
	db     atomic.Pointer[bbolt.DB] // replaced by rebuild
	staged *stagedImport

	writeMu        sync.Mutex // held while the file is written or replaced
	closed         bool
	repairFailedAt time.Time
}

// DBFile is the name of the archive file in a server's Raft directory.
const DBFile = "archive.db"

// Open opens or creates the archive at path. Damage is not an error, because lost history must not
// stop the server. Open and all later operations repair the archive, omit the damaged blocks and
// call report.
func Open(path string, limits RetentionLimits, report func(damage error)) (*Archive, error) {
	a := &Archive{path: path, limits: limits, report: report}
	if err := errors.Join(removeIfExists(path+partialSuffix), removeIfExists(path+receivedSuffix)); err != nil {
		return nil, fmt.Errorf("cannot remove an incomplete job archive file: %w", err)
	}
	err := verifyPath(path)
	switch {
	case err == nil:
		var db *bbolt.DB
		db, err = openDB(path)
		a.db.Store(db)
	case errors.Is(err, errDamaged):
		err = a.rebuild(nil, err)
	case errors.Is(err, errUnsealed), errors.Is(err, fs.ErrNotExist):
		err = a.rebuild(nil, nil)
	}
	if err != nil {
		if db := a.db.Load(); db != nil {
			err = errors.Join(err, db.Close())
		}
		return nil, err
	}
	return a, nil
}

func openDB(path string) (*bbolt.DB, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: boltLockTimeout, FreelistType: bbolt.FreelistMapType, InitialMmapSize: initialMmapSize})
	if err != nil {
		return nil, fmt.Errorf("cannot open the job archive %s: %w", path, err)
	}
	return db, nil
}

// Close closes the archive file.
func (a *Archive) Close() error {
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	a.closed = true
	return a.db.Load().Close()
}

// Header returns the archive's header, which holds the last archived log index, the block range and
// the totals.
func (a *Archive) Header() (h *pb.ArchiveHeader, err error) {
	h = &pb.ArchiveHeader{}
	err = a.view(func(tx *bbolt.Tx) error {
		h, _, err = readHeader(tx)
		return err
	})
	return h, err
}

// errAlreadyArchived rolls back the transaction of a replayed log entry.
var errAlreadyArchived = errors.New("the jobs of this Raft log entry are already archived")

// AddFinishedJobs stores the jobs that the log entry at index removed from the state. The jobs are
// durable when the call returns. An entry that was already archived, as during replay after a
// restart, is ignored.
func (a *Archive) AddFinishedJobs(index uint64, ended []state.ArchivedJob) error {
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	add := func() error {
		return update(a.db.Load(), func(w *writeTx) error {
			if index <= w.header.Index {
				return errAlreadyArchived
			}
			if err := w.appendJobs(index, ended); err != nil {
				return err
			}
			return w.enforceRetention(a.limits)
		})
	}
	err := catchDamage(add)
	if errors.Is(err, errDamaged) {
		if err = a.rebuild(nil, err); err == nil {
			err = catchDamage(add)
		}
	}
	if errors.Is(err, errAlreadyArchived) {
		return nil
	}
	return err
}

// appendJobs splits the jobs of a log entry into blocks and appends the blocks.
func (w *writeTx) appendJobs(index uint64, ended []state.ArchivedJob) error {
	p, newestMS := &blockBuilder{}, int64(0)
	for i := range ended {
		if err := p.addJob(&ended[i]); err != nil {
			return err
		}
		newestMS = max(newestMS, ended[i].Job.FinishedMs)
		if p.rawBytes < targetBlockBytes && i < len(ended)-1 {
			continue
		}
		data, err := p.compress()
		if err != nil {
			return err
		}
		summary := blockSummary{p.runs, p.rawBytes, len(p.block.Jobs), newestMS, p.block.DeletedJobIds}
		if err := w.appendBlock(index, data, summary); err != nil {
			return err
		}
		p = &blockBuilder{}
	}
	return nil
}
