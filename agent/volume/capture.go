package volume

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/proto/taskconventions"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/dirarchive"
)

// This file copies the changed pieces of a directory. DESIGN.md explains why the copy of a directory in use
// equals its state at one instant.

const (
	// settleTime is how old a change time must be to prove anything. A write in the same clock tick would keep
	// the time, and a direct write can still be in progress.
	settleTime = time.Second
	// maxRunningPasses limits the passes that try to shorten or avoid a pause.
	maxRunningPasses = 3
	// maxPauseAttempts limits the pauses for one version. A pause fails while a process waits for a busy disk.
	maxPauseAttempts = 5
	// shortCopyTime is a time for copying that is not worth another pass.
	shortCopyTime = 50 * time.Millisecond
)

var errTooSlow = fmt.Errorf("the files that keep changing take longer to copy than the longest pause of %s", exec.MaxPause)

// pauseFunc calls do while the task that uses the directory is paused; see exec.WhilePaused.
type pauseFunc func(ctx context.Context, do func(context.Context) error) error

// A passMode tells what a task can do to the directory during a pass.
type passMode int

const (
	idlePass passMode = iota
	runningPass
	pausedPass
)

// capturedPiece tells where the bytes of a piece are.
type capturedPiece struct {
	file      chunk.TreeFile
	stamp     string // see stamps.Pieces
	diskBytes int64
	paths     []string // of the entries of a pack that this capture has copied
}

// capture is a copy of a directory. Its pieces are in the base or in the scratch directory.
type capture struct {
	dir   *directory
	store *chunk.Store
	base  *chunk.Content // the content that the directory last equaled; may be nil

	hasReliableTimes bool
	isOverlay        bool

	pieces  map[string]capturedPiece // as of the last pass, by dirarchive.PieceKey
	takenAt time.Time                // the start of that pass
}

func newCapture(d *directory, store *chunk.Store, known stamps) *capture {
	c := &capture{dir: d, store: store, hasReliableTimes: chunk.HasReliableChangeTimes(d.path), pieces: map[string]capturedPiece{}}
	var fs unix.Statfs_t
	c.isOverlay = unix.Statfs(d.path, &fs) == nil && fs.Type == unix.OVERLAYFS_SUPER_MAGIC
	digest, err := chunk.DigestFromBytes(known.Digest)
	if err != nil {
		return c
	}
	if c.base, err = store.Open(digest); err != nil {
		c.base = nil
		return c
	}
	for _, e := range c.base.Manifest().Entries[1:] {
		key := dirarchive.PieceKey(path.Base(e.Path))
		piece := capturedPiece{file: chunk.TreeFile{Base: c.base, BasePath: e.Path, Size: e.Size}}
		if c.hasReliableTimes && c.base.HasFile(e.Path, e.Size) {
			piece.stamp = known.Pieces[key]
		}
		c.pieces[key] = piece
	}
	return c
}

func (c *capture) close() {
	if c.base != nil {
		_ = c.base.Close()
	}
}

func (c *capture) copyIdle(ctx context.Context) error {
	_, err := c.pass(ctx, idlePass)
	return err
}

// copyInUse copies while the task runs. It pauses the task for a last pass only if the files keep changing.
func (c *capture) copyInUse(ctx context.Context, pause pauseFunc) error {
	var pauseErr error
	for attempts := 0; ; attempts++ {
		last, err := c.copyWhileRunning(ctx)
		if err != nil || last.isUnchanged {
			return err
		}
		if attempts == maxPauseAttempts || errors.Is(pauseErr, errTooSlow) {
			return pauseErr
		}
		pauseErr = c.copyWhilePaused(ctx, pause, last.copyTime)
		if pauseErr == nil || errors.Is(pauseErr, chunk.ErrNoSpace) {
			return pauseErr
		}
		// The task may stop writing, or return from the system call that has prevented the pause.
		if err := ctxtime.Sleep(ctx, settleTime); err != nil {
			return err
		}
	}
}

// copyWhileRunning runs passes while they can shorten or avoid a pause, and returns the result of the last.
func (c *capture) copyWhileRunning(ctx context.Context) (last passResult, err error) {
	for range maxRunningPasses {
		last, err = c.pass(ctx, runningPass)
		if err != nil || last.isUnchanged || last.isBusy && last.copyTime < shortCopyTime {
			break
		}
	}
	return last, err
}

// copyWhilePaused runs the last pass, unless its expected time exceeds the longest pause.
func (c *capture) copyWhilePaused(ctx context.Context, pause pauseFunc, expected time.Duration) error {
	if expected >= exec.MaxPause {
		return errTooSlow
	}
	err := pause(ctx, func(ctx context.Context) error {
		_, err := c.pass(ctx, pausedPass)
		return err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return errTooSlow
	}
	return err
}

type passResult struct {
	isUnchanged bool // no entry has changed since the previous pass saw it
	isBusy      bool // some entries have changed just before or during the pass
	copyTime    time.Duration
}

// pass walks the directory, and copies the pieces that may differ from the previous pass.
func (c *capture) pass(ctx context.Context, mode passMode) (result passResult, err error) {
	previous := c.pieces
	c.pieces = make(map[string]capturedPiece, len(previous))
	c.takenAt = time.Now()
	settledNS := c.takenAt.Add(-settleTime).UnixNano()
	hasCopied := false
	var onChanged func()
	if mode == runningPass {
		onChanged = func() { result.isBusy = true }
	}
	err = c.dir.walk(ctx, onChanged, func(root *os.Root, p *dirarchive.Piece) error {
		key := dirarchive.PieceKey(p.Name)
		piece := previous[key]
		if piece.stamp == "" || piece.stamp != p.Stamp {
			hasCopied = true
			isSettled := p.ChangedNS < settledNS
			result.isBusy = result.isBusy || !isSettled || !c.hasReliableTimes
			start := time.Now()
			var err error
			piece, err = c.copyPiece(ctx, root, p, mode, mode == idlePass || mode == runningPass && isSettled)
			result.copyTime += time.Since(start)
			if errors.Is(err, dirarchive.ErrChanged) && onChanged != nil {
				onChanged()
				return nil
			}
			if err != nil {
				return err
			}
		}
		piece.file.Path = p.Name
		piece.file.Mode = 0o600
		piece.diskBytes = p.DiskBytes
		c.pieces[key] = piece
		return nil
	})
	if err != nil { // the next pass can still use the rest of the base
		for key, piece := range previous {
			if _, isVisited := c.pieces[key]; !isVisited && piece.file.Base != nil {
				c.pieces[key] = piece
			}
		}
	}
	result.isUnchanged = !hasCopied && !result.isBusy && len(c.pieces) == len(previous)
	return result, err
}

// copyPiece copies p into the scratch directory. With keepsStamp, later passes can rely on the piece's stamp.
func (c *capture) copyPiece(ctx context.Context, root *os.Root, p *dirarchive.Piece, mode passMode,
	keepsStamp bool) (capturedPiece, error) {
	piece := capturedPiece{paths: p.Paths()}
	files := dirarchive.Files{Root: root}
	if keepsStamp && c.hasReliableTimes {
		piece.stamp = p.Stamp
	}
	if piece.stamp != "" && mode == runningPass {
		files.BeforeRead = c.exposeLaterWrites
	}
	if p.DataPath != "" && mode == idlePass { // the store copies the file
		piece.file = chunk.TreeFile{SourcePath: path.Join(filepath.Base(c.dir.root()), p.DataPath), Size: p.Size}
		return piece, nil
	}
	// The next pass updates this file, although a change of the piece's times has changed its name.
	name := path.Join(captureDir, fmt.Sprintf("%x", sha256.Sum256([]byte(p.Slot()))))
	target := filepath.Join(c.dir.path, name)
	var existing unix.Stat_t
	_ = unix.Lstat(target, &existing)
	if err := c.store.MakeRoom(max(p.DiskBytes-existing.Blocks*512, 0)); err != nil { // other tasks need the rest of the disk
		return piece, fmt.Errorf("cannot copy the changed files: %w", err)
	}
	size, err := p.WriteFile(ctx, files, target)
	piece.file = chunk.TreeFile{SourcePath: name, Size: size, HardLink: true, IsScratch: true}
	return piece, err
}

// exposeLaterWrites makes sure that every write that a read of f could miss changes the file's change time.
func (c *capture) exposeLaterWrites(f *os.File) error {
	fd := int(f.Fd())
	// A write sets the time before it copies the data, and holds the inode's lock, for which this call waits.
	_, _ = unix.Seek(fd, 0, unix.SEEK_DATA)
	// A write through a mapping sets the time only if the page was clean.
	if c.isOverlay { // an overlay's file has no pages of its own
		return unix.Fdatasync(fd)
	}
	return unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
}

// commit adds the pieces of the last pass to the store, and pins the content.
func (c *capture) commit(ctx context.Context) (*chunk.Manifest, error) {
	var files []chunk.TreeFile
	equalsBase := c.base != nil && c.base.IsComplete() && len(c.pieces) == c.base.Manifest().NumFiles()
	for _, piece := range c.pieces {
		files = append(files, piece.file)
		equalsBase = equalsBase && path.Base(piece.file.BasePath) == piece.file.Path
	}
	if equalsBase && c.store.Pin(c.base.Manifest().Digest()) == nil {
		return c.base.Manifest(), nil
	}
	top, err := os.OpenRoot(c.dir.path)
	if err != nil {
		return nil, err
	}
	defer top.Close()
	return c.store.AddTree(ctx, chunk.TreeSource{Name: taskconventions.VolumeContentName, Root: top, OwnerUID: -1, Files: files})
}
