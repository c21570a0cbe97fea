package volume

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/proto/taskconventions"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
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
	file  chunk.TreeFile
	stamp string // see stamps.Pieces
	piece *dirtree.Piece
}

// capture is a copy of a directory. Its pieces are in the base or in the scratch directory.
type capture struct {
	dir   *directory
	store *chunk.Store
	base  *chunk.Content // the content that the directory last equaled; may be nil

	isOverlay  bool
	settleTime time.Duration

	// As of the last pass.
	listing    *dirtree.Listing
	pieces     []capturedPiece
	otherStamp string // of the entries without data
	equalsBase bool
	takenAt    time.Time // the start of the pass
}

func newCapture(d *directory, store *chunk.Store, known stamps) *capture {
	c := &capture{dir: d, store: store, settleTime: settleTime}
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
	c.otherStamp = known.Pieces[""]
	c.equalsBase = true
	for _, e := range c.base.Manifest().Entries {
		_, name, _ := strings.Cut(e.Path, "/")
		if stamp := known.Pieces[name]; stamp != "" && c.base.HasFile(e.Path, e.Size) {
			c.pieces = append(c.pieces, capturedPiece{file: chunk.TreeFile{Base: c.base, BasePath: e.Path}, stamp: stamp})
		}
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
	root, err := os.OpenRoot(c.dir.root())
	if err != nil {
		return result, err
	}
	defer root.Close()
	c.takenAt = time.Now()
	settled := c.takenAt.Add(-c.settleTime)
	if mode == idlePass {
		settled = c.takenAt
	}
	l, err := c.dir.walk(ctx, root)
	if err != nil {
		return result, err
	}
	previous := make(map[string]capturedPiece, len(c.pieces))
	for _, piece := range c.pieces {
		previous[piece.stamp] = piece
	}
	delete(previous, "")
	var pieces []capturedPiece
	hasCopied := false
	for _, p := range l.Divide(0) {
		stamp := stampText(p.Entries, settled)
		piece, isKnown := previous[stamp]
		if !isKnown {
			hasCopied = true
			result.isBusy = result.isBusy || stamp == ""
			start := time.Now()
			piece, err = c.copyPiece(ctx, l, p, mode, stamp)
			result.copyTime += time.Since(start)
		}
		if err != nil {
			break
		}
		if piece.piece = p; len(p.Entries) > 0 {
			pieces = append(pieces, piece)
		}
	}
	if err == nil {
		err = l.CheckComplete()
	}
	if err != nil && (mode != runningPass || !errors.Is(err, chunk.ErrSourceChanged)) {
		// The pass may have overwritten the earlier copies. The next pass can still use its own, and the base.
		c.pieces = append(pieces, slices.DeleteFunc(c.pieces, func(p capturedPiece) bool { return p.file.Base == nil })...)
		c.otherStamp = ""
		return result, err
	}
	otherStamp := stampText(entriesWithoutData(l), settled)
	result.isBusy = result.isBusy || l.HasChanged || otherStamp == ""
	result.isUnchanged = !hasCopied && !result.isBusy && otherStamp == c.otherStamp
	c.equalsBase = c.equalsBase && result.isUnchanged
	c.listing = l
	c.pieces = pieces
	c.otherStamp = otherStamp
	return result, nil
}

// copyPiece copies p into the scratch directory. Later passes can rely on the stamp of the result.
func (c *capture) copyPiece(ctx context.Context, l *dirtree.Listing, p *dirtree.Piece, mode passMode, stamp string) (capturedPiece, error) {
	piece := capturedPiece{stamp: stamp}
	o := dirtree.ReadOptions{IsLive: true}
	if mode == pausedPass {
		piece.stamp = ""
	} else if stamp != "" && mode == runningPass {
		o.BeforeRead = c.exposeLaterWrites
	}
	if !p.IsPack() && mode == idlePass { // the store copies the file
		piece.file = chunk.TreeFile{SourcePath: path.Join(filepath.Base(c.dir.root()), p.Name)}
		return piece, nil
	}
	// The next pass updates this file, although the piece's stamp has changed.
	name := path.Join(captureDir, fmt.Sprintf("%x", sha256.Sum256([]byte(p.Entries[0].Path))))
	target := filepath.Join(c.dir.path, name)
	var existing unix.Stat_t
	_ = unix.Lstat(target, &existing)
	if err := c.store.MakeRoom(max(p.DiskBytes()-existing.Blocks*512, 0)); err != nil { // other tasks need the rest of the disk
		return piece, fmt.Errorf("cannot copy the changed files: %w", err)
	}
	failures, err := p.WriteFile(ctx, target, o)
	if l.Omit(failures); len(failures) > 0 {
		piece.stamp = ""
	}
	piece.file = chunk.TreeFile{SourcePath: name, HardLink: true, IsScratch: true}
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
	if c.equalsBase && c.base.IsComplete() && c.store.Pin(c.base.Manifest().Digest()) == nil {
		return c.base.Manifest(), nil
	}
	files := c.listing.IndexFiles()
	for _, piece := range c.pieces {
		files = append(files, piece.piece.Describe(piece.file))
	}
	top, err := os.OpenRoot(c.dir.path)
	if err != nil {
		return nil, err
	}
	defer top.Close()
	return c.store.AddTree(ctx, chunk.TreeSource{Name: taskconventions.VolumeContentName, Root: top, OwnerUID: -1, Files: files})
}
