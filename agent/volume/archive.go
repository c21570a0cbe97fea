package volume

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"llmos/agent/recordfile"
	"llmos/proto/taskconventions"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file converts between a directory and stored content.

// stamps describes the stored content that a directory last equaled.
type stamps struct {
	Digest []byte `json:"digest"`
	// Pieces has a dirtree.Stamp for each piece, by its name. While a piece has that stamp, the stored piece equals
	// the files. The empty name stands for the entries without data.
	Pieces map[string]string `json:"pieces"`
	// Added has the disk space of the files in the manifest that the preceding content lacks, by their hashes.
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

// walk lists the directory's files, which are in root.
func (d *directory) walk(ctx context.Context, root *os.Root) (*dirtree.Listing, error) {
	info, err := root.Lstat(taskconventions.VolumeDataDir)
	if err != nil || !info.IsDir() { // a task that runs as the agent's user can do that
		return nil, fmt.Errorf("the directory %s was deleted or replaced; create it again", filepath.Join(d.root(),
			taskconventions.VolumeDataDir))
	}
	l, err := dirtree.Walk(ctx, root, ".", taskconventions.VolumeContentName, dirtree.WalkOptions{})
	if err != nil {
		return nil, err
	}
	l.Entries[0].Modified = 0 // the top directory is the agent's
	return l, l.CheckHardLinks(int(info.Sys().(*syscall.Stat_t).Uid))
}

// stampText returns the stamp of entries as a value of stamps.Pieces. An empty stamp proves nothing.
func stampText(entries []*dirtree.ListedEntry, before time.Time) string {
	if stamp := dirtree.StampOf(entries, before); stamp != (dirtree.Stamp{}) {
		return hex.EncodeToString(stamp[:16])
	}
	return ""
}

// entriesWithoutData returns the entries of a divided listing that are in no piece.
func entriesWithoutData(l *dirtree.Listing) []*dirtree.ListedEntry {
	return slices.DeleteFunc(slices.Clone(l.Entries), (*dirtree.ListedEntry).HasPiece)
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
	if recordfile.ReadJSON(filepath.Join(d.path, stampsFile), &old) != nil {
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
	if err := recordfile.WriteJSON(filepath.Join(d.path, stampsFile), files.stamps); err != nil {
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
	tree, err := dirtree.ReadVolume(c)
	if err == nil && !tree.IsDir() {
		err = fmt.Errorf("%w: the volume is not a directory", dirtree.ErrInvalid)
	}
	if err != nil {
		return err
	}
	if err := tree.Extract(ctx, d.root(), dirtree.ExtractOptions{Owner: dirtree.OwnerOrNil(uid, gid)}); err != nil {
		return err
	}
	// The agent mounts these directories, and a user can upload the first version.
	for _, name := range []string{taskconventions.VolumeDataDir, environmentDir} {
		info, err := root.Lstat(name)
		isOptional := name == environmentDir && errors.Is(err, os.ErrNotExist)
		if !isOptional && (err != nil || !info.IsDir()) {
			return fmt.Errorf("%w: %s is not a directory", dirtree.ErrInvalid, name)
		}
	}
	l, err := d.walk(ctx, root)
	if err != nil || dirtree.IndexChunks(c.Manifest()).To == 0 {
		return nil // without stamps, the next store reads all files
	}
	pieces := map[string]string{}
	for _, p := range l.Divide(0) {
		pieces[p.Name] = stampText(p.Entries, time.Now())
	}
	digest := c.Manifest().Digest()
	return recordfile.WriteJSON(filepath.Join(d.path, stampsFile), stamps{Digest: digest[:], Pieces: pieces})
}
