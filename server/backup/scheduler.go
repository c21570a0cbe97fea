package backup

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"llmos/fsm/state"
	"llmos/proto/util/ctxtime"
)

// Settings for automatic backups.
const (
	periodicInterval     = 6 * time.Hour
	firstBackupDelay     = 10 * time.Minute // after the start of a server that has no backup
	retryDelay           = 10 * time.Minute // minimum time between two periodic backup attempts
	maxPeriodicBackups   = 14
	maxPreUpgradeBackups = 4 // backups taken before a state version raise

	fileSuffix       = ".llmos-backup"
	periodicPrefix   = "at-"
	preUpgradePrefix = "before-version-"
	timeLayout       = "2006-01-02T15-04-05Z"

	// throttleFactor is the ratio of sleep time to work time during a backup. Throttling leaves CPU
	// for job submissions.
	throttleFactor = 3
)

// Scheduler writes a server's automatic backups to a dedicated directory.
type Scheduler struct {
	// Store receives a copy of every backup, if its Location is set. It must be set before Run.
	Store Store
	// CaughtUp, if not nil, is closed when the state includes the log that the server had at its start.
	// No periodic backup is written earlier, because the state would be empty or outdated.
	CaughtUp <-chan struct{}

	storeFailing atomic.Bool
	dir          string
	contents     func(*state.State) (Contents, error)
	log          *slog.Logger
	preUpgrade   chan preUpgradeRequest
}

// preUpgradeRequest holds the last state before the state version is raised to version.
type preUpgradeRequest struct {
	state   *state.State
	version uint32
}

// NewScheduler returns a Scheduler for dir, which is created when needed. source returns the backup
// contents for a state and is called only by Run.
func NewScheduler(dir string, source func(*state.State) (Contents, error), log *slog.Logger) *Scheduler {
	return &Scheduler{dir: dir, contents: source, log: log, preUpgrade: make(chan preUpgradeRequest, maxPreUpgradeBackups)}
}

// Run writes a backup every 6 hours, and whenever RequestPreUpgradeBackup requests a backup, until
// ctx is done. Run retries a failed periodic backup after 10 minutes. now returns the current state.
func (sc *Scheduler) Run(ctx context.Context, now func() *state.State) {
	started := time.Now()
	notBefore := started
	replaying := sc.CaughtUp
	for {
		var retryUpload <-chan time.Time
		if !sc.copyToStore(ctx) {
			retryUpload = time.After(retryDelay)
		}
		var due <-chan time.Time
		if replaying == nil {
			due = time.After(max(time.Until(sc.nextBackupTime(started)), time.Until(notBefore)))
		}
		select {
		case <-retryUpload:
		case <-replaying:
			replaying = nil
		case <-due:
			sc.writeAndPrune(ctx, periodicPrefix+time.Now().UTC().Format(timeLayout), now(), periodicPrefix, maxPeriodicBackups)
			started = time.Now()
			notBefore = started.Add(retryDelay)
		case r := <-sc.preUpgrade:
			sc.writeAndPrune(ctx, preUpgradeName(r.version), r.state, preUpgradePrefix, maxPreUpgradeBackups)
		case <-ctx.Done():
			return
		}
	}
}

// copyToStore uploads the backups that the store lacks, and reports whether it succeeded.
func (sc *Scheduler) copyToStore(ctx context.Context) bool {
	if sc.Store.Location == "" {
		return true
	}
	err := sc.Store.upload(ctx, append(sc.listBackups(preUpgradePrefix), sc.listBackups(periodicPrefix)...))
	if sc.storeFailing.Store(err != nil); err != nil && ctx.Err() == nil {
		sc.log.Warn("failed to copy the automatic backups to the store", "store", sc.Store.Location, "error", err)
	}
	return err == nil
}

// IsStoreFailing reports whether the latest attempt to copy the backups to the store failed.
func (sc *Scheduler) IsStoreFailing() bool { return sc.storeFailing.Load() }

// LastBackupTime returns the time in the file name of the newest periodic backup, or the zero time
// if there is none.
func (sc *Scheduler) LastBackupTime() time.Time {
	files := sc.listBackups(periodicPrefix)
	if len(files) == 0 {
		return time.Time{}
	}
	name := strings.TrimSuffix(strings.TrimPrefix(filepath.Base(files[len(files)-1]), periodicPrefix), fileSuffix)
	created, err := time.Parse(timeLayout, name)
	if err != nil { // not written by the Scheduler
		return time.Time{}
	}
	return created
}

// nextBackupTime returns the time of the next periodic backup.
func (sc *Scheduler) nextBackupTime(started time.Time) time.Time {
	last := sc.LastBackupTime()
	if last.IsZero() || last.After(started) { // a future time means that the clock was ahead
		return started.Add(firstBackupDelay)
	}
	return last.Add(periodicInterval)
}

func preUpgradeName(version uint32) string { return fmt.Sprintf("%s%06d", preUpgradePrefix, version) }

// RequestPreUpgradeBackup requests a backup of s, the last state that older binaries can read. It
// does not block.
func (sc *Scheduler) RequestPreUpgradeBackup(s *state.State, version uint32) {
	if _, err := os.Stat(sc.backupPath(preUpgradeName(version))); err == nil || s.Cluster() == nil {
		return // the backup exists (log replay after a restart), or the state is empty
	}
	select {
	case sc.preUpgrade <- preUpgradeRequest{s, version}:
	default: // log replay can raise several versions in a row; the earliest backups matter most
	}
}

func (sc *Scheduler) backupPath(name string) string { return filepath.Join(sc.dir, name+fileSuffix) }

// listBackups returns the backup files with the given prefix, oldest first.
func (sc *Scheduler) listBackups(prefix string) []string {
	found, _ := filepath.Glob(filepath.Join(sc.dir, prefix+"*"+fileSuffix)) // fails only for a malformed pattern
	slices.Sort(found)
	return found
}

func (sc *Scheduler) writeAndPrune(ctx context.Context, name string, s *state.State, kind string, limit int) {
	if s.Cluster() == nil {
		return
	}
	source, err := sc.contents(s)
	if err == nil {
		err = os.MkdirAll(sc.dir, 0o700)
	}
	if err == nil {
		_, err = SaveAndVerify(sc.backupPath(name), true, func(w io.Writer) error { return source.Write(NewThrottledWriter(ctx, w)) })
	}
	if err != nil {
		sc.log.Warn("failed to write an automatic backup", "error", err)
		return
	}
	files := sc.listBackups(kind)
	for _, old := range files[:max(len(files)-limit, 0)] {
		if err := os.Remove(old); err != nil {
			sc.log.Warn("failed to remove an old backup", "error", err)
		}
	}
}

// NewThrottledWriter returns a writer that sleeps between writes, so the producer of the data uses
// only a fraction of one CPU.
func NewThrottledWriter(ctx context.Context, w io.Writer) io.Writer {
	return &throttledWriter{w: w, ctx: ctx, lastWrite: time.Now()}
}

type throttledWriter struct {
	w         io.Writer
	ctx       context.Context
	lastWrite time.Time
}

// Write sleeps in proportion to the time since the previous write and then writes b. Time spent in
// the underlying writer is not counted, because a slow receiver uses no CPU.
func (w *throttledWriter) Write(b []byte) (int, error) {
	if err := ctxtime.Sleep(w.ctx, throttleFactor*time.Since(w.lastWrite)); err != nil {
		return 0, err
	}
	n, err := w.w.Write(b)
	w.lastWrite = time.Now()
	return n, err
}
