package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"llmos/proto/taskconventions"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
	"llmos/transport/dirarchive"
)

// This file converts between a directory and stored content.

// stamps describes the stored content that a directory last equaled.
type stamps struct {
	Digest []byte `json:"digest"`
	// Pieces has a dirarchive.Piece.Stamp for each dirarchive.PieceKey. While a piece has that stamp, the
	// stored piece equals the files. An empty stamp proves nothing.
	Pieces map[string]string `json:"pieces"`
	// Added has the disk space of the pieces that the preceding content lacks.
	Added          map[string]int64 `json:"added,omitempty"`
	UsedBytes      int64            `json:"used_bytes,omitempty"`
	RewrittenBytes int64            `json:"rewritten_bytes,omitempty"` // see pb.VolumeState
	DeletesFiles   bool             `json:"deletes_files,omitempty"`   // see pb.VolumeReport
}

func (s *stamps) addedBytes() (sum int64) {
	for _, bytes := range s.Added {
		sum += bytes
	}
	return sum
}

// storedFiles is a state of a directory in the node's store. The content is pinned for the caller.
type storedFiles struct {
	stamps
	manifest *chunk.Manifest
	takenAt  time.Time
}

// walk divides the directory's files into pieces. onChanged is nil unless a task is using them.
func (d *directory) walk(ctx context.Context, onChanged func(), visit func(*os.Root, *dirarchive.Piece) error) error {
	root, err := os.OpenRoot(d.root())
	if err != nil {
		return err
	}
	defer root.Close()
	info, err := root.Lstat(taskconventions.VolumeDataDir)
	if err != nil || !info.IsDir() { // a task that runs as the agent's user can do that
		return fmt.Errorf("the directory %s was deleted or replaced; create it again", filepath.Join(d.root(),
			taskconventions.VolumeDataDir))
	}
	options := dirarchive.WalkOptions{OwnerUID: int(info.Sys().(*syscall.Stat_t).Uid), OnChanged: onChanged}
	return dirarchive.Walk(ctx, root, options, func(p *dirarchive.Piece) error { return visit(root, p) })
}

// storeIdle stores a directory that no task is using. With verify, it also reads the stored pieces that it
// would reuse, and replaces the damaged ones.
func (d *directory) storeIdle(ctx context.Context, store *chunk.Store, verify bool) (*storedFiles, error) {
	if err := d.noteCrash(); err != nil {
		return nil, err
	}
	if digest, err := chunk.DigestFromBytes(d.record.Digest); verify && err == nil {
		err = store.Verify(ctx, digest)
		if err != nil && !errors.Is(err, chunk.ErrCorrupt) && !errors.Is(err, chunk.ErrNotFound) {
			return nil, err
		}
	}
	if !d.record.IsStored && !d.isSynced() {
		if err := d.sync(); err != nil {
			return nil, err
		}
	}
	files, err := d.addToStore(ctx, store, func(c *capture) error { return c.copyIdle(ctx) })
	if err != nil {
		return nil, err
	}
	err = d.update(func(r *Record) {
		r.IsRecorded = r.IsRecorded && bytes.Equal(r.Digest, files.Digest)
		r.Digest = files.Digest
		r.IsStored = true
		r.Sequence++
	})
	if err != nil {
		store.Unpin(files.manifest.Digest())
		return nil, err
	}
	return files, nil
}

// storeInUse stores the state that a directory has at one instant, while its task runs.
func (d *directory) storeInUse(ctx context.Context, store *chunk.Store, pause pauseFunc) (*storedFiles, error) {
	return d.addToStore(ctx, store, func(c *capture) error { return c.copyInUse(ctx, pause) })
}

// addToStore stores the pieces that copyPieces has captured. It links the unchanged pieces from the content
// that the directory last equaled.
func (d *directory) addToStore(ctx context.Context, store *chunk.Store, copyPieces func(*capture) error) (*storedFiles, error) {
	scratch, err := d.newScratchDir(captureDir)
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	var old stamps
	if readJSON(filepath.Join(d.path, stampsFile), &old) != nil {
		old = stamps{}
	}
	c := newCapture(d, store, old)
	defer c.close()
	if err := copyPieces(c); err != nil {
		return nil, err
	}
	manifest, err := c.commit(ctx)
	if err != nil {
		return nil, err
	}
	files := &storedFiles{stamps: c.describe(manifest, old), manifest: manifest, takenAt: c.takenAt}
	if bytes.Equal(old.Digest, files.Digest) && maps.Equal(old.Pieces, files.Pieces) {
		return files, nil
	}
	if err := writeJSON(filepath.Join(d.path, stampsFile), files.stamps); err != nil {
		store.Unpin(manifest.Digest())
		return nil, err
	}
	return files, nil
}

// extract replaces the directory's files with stored content.
func (d *directory) extract(ctx context.Context, c *chunk.Content, uid, gid int) error {
	if err := removeall.Writable(d.root()); err != nil {
		return err
	}
	if err := os.Mkdir(d.root(), 0o711); err != nil {
		return err
	}
	root, err := os.OpenRoot(d.root())
	if err != nil {
		return err
	}
	defer root.Close()
	source := dirarchive.ContentSource(c.Manifest(), c.FileReader)
	if err := dirarchive.Extract(ctx, source, root, dirarchive.ExtractOptions{UID: uid, GID: gid}); err != nil {
		return err
	}
	// The agent mounts these directories, and a user can upload the first version.
	for _, name := range []string{taskconventions.VolumeDataDir, environmentDir} {
		info, err := root.Lstat(name)
		isOptional := name == environmentDir && errors.Is(err, os.ErrNotExist)
		if !isOptional && (err != nil || !info.IsDir()) {
			return fmt.Errorf("%w: %s is not a directory", dirarchive.ErrInvalid, name)
		}
	}
	pieces := map[string]string{}
	err = d.walk(ctx, nil, func(_ *os.Root, p *dirarchive.Piece) error {
		pieces[dirarchive.PieceKey(p.Name)] = p.Stamp
		return nil
	})
	if err != nil {
		return nil // without stamps, the next store reads all files
	}
	digest := c.Manifest().Digest()
	return writeJSON(filepath.Join(d.path, stampsFile), stamps{Digest: digest[:], Pieces: pieces})
}
