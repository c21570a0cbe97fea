package archive

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"runtime/debug"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// repairRetryDelay is the time after a failed repair during which reads start no other repair.
const repairRetryDelay = time.Minute

// errDamaged marks the errors that prove damage. Other errors, such as a full disk or a lack of
// file descriptors or memory, never cause a repair.
var errDamaged = errors.New("the job archive is corrupt")

func damagef(format string, args ...any) error { return asDamage(fmt.Errorf(format, args...)) }

func asDamage(err error) error {
	if err == nil || errors.Is(err, errDamaged) {
		return err
	}
	return fmt.Errorf("%w: %w", errDamaged, err)
}

// LogDamage returns a report function for Open that writes to log.
func LogDamage(log *slog.Logger) func(error) {
	return func(damage error) {
		log.Error("skipping corrupt data in the job history; running jobs are not affected. Check the disk. To copy the lost jobs "+
			"from another server, move this data directory elsewhere and rejoin with a token", "err", damage)
	}
}

// catchDamage calls use. It converts a bbolt panic, or a memory fault in the mapped file, to an
// error.
func catchDamage(use func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = damagef("%v", r)
		}
	}()
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	return use()
}

// view calls read in a read-only transaction. If read finds damage, view repairs the archive and
// calls read again. view does nothing if a is nil.
func (a *Archive) view(read func(*bbolt.Tx) error) error {
	if a == nil {
		return nil
	}
	for repaired := false; ; {
		db := a.db.Load()
		err := catchDamage(func() error { return db.View(read) })
		if errors.Is(err, bolterrors.ErrDatabaseNotOpen) && db != a.db.Load() {
			continue
		}
		if !errors.Is(err, errDamaged) || repaired || !a.tryRepair(db, err) {
			return err
		}
		repaired = true
	}
}

// tryRepair rebuilds the archive after a reader found damage in db. It reports whether db has been
// replaced.
func (a *Archive) tryRepair(db *bbolt.DB, cause error) bool {
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	if db == a.db.Load() && !a.closed && time.Since(a.repairFailedAt) > repairRetryDelay {
		if err := a.rebuild(nil, cause); err != nil {
			a.repairFailedAt = time.Now()
			a.report(fmt.Errorf("%w; the repair failed: %w", cause, err))
		}
	}
	return db != a.db.Load()
}

// scrub verifies the whole open archive and repairs any damage. Writes continue during the
// verification.
func (a *Archive) scrub() error {
	var f *os.File
	var m fileMeta
	var tx *bbolt.Tx // keeps bbolt from reusing the pages that m refers to
	a.writeMu.Lock()
	db := a.db.Load()
	err := catchDamage(func() (err error) {
		if f, err = os.Open(a.path); err != nil {
			return err
		}
		if m, err = readMeta(f); err == nil {
			tx, err = db.Begin(false)
		}
		return err
	})
	a.writeMu.Unlock()
	if f != nil {
		defer f.Close()
	}
	if err == nil {
		err = errors.Join(verifyFile(f, m), tx.Rollback())
	}
	if errors.Is(err, errDamaged) || errors.Is(err, errUnsealed) {
		a.tryRepair(db, asDamage(err))
	} else if !errors.Is(err, fs.ErrNotExist) { // the open file stays readable after its deletion
		return err
	}
	return nil
}

// verifyPath verifies an archive file that is not open.
func verifyPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	m, err := readMeta(f)
	if err != nil {
		return err
	}
	return verifyFile(f, m)
}
