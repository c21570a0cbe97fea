package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"syscall"

	"llmos/agent/exec/procfs"
	"llmos/proto/taskconventions"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
	"llmos/transport/dirarchive"
)

// This file converts between a directory and stored content.

// stamps lists the pieces of stored content that still equal the directory's files.
type stamps struct {
	Digest []byte            `json:"digest"`
	Pieces map[string]string `json:"pieces"` // dirarchive.Piece.Stamp by dirarchive.PieceKey
}

// trustedStamps returns the stamps that can show which files are unchanged. After a host crash, the disk can
// have a file's new data with its old change time.
func (d *directory) trustedStamps() stamps {
	var s stamps
	hasSurvivedBoot := d.record.IsStored || d.record.BootID == procfs.BootID()
	if !hasSurvivedBoot || !chunk.HasReliableChangeTimes(d.path) || readJSON(filepath.Join(d.path, stampsFile), &s) != nil {
		return stamps{}
	}
	return s
}

// walk divides the directory's files into pieces, and returns their stamps.
func (d *directory) walk(ctx context.Context, visit func(*os.Root, *dirarchive.Piece) error) (map[string]string, error) {
	root, err := os.OpenRoot(d.root())
	if err != nil {
		return nil, err
	}
	defer root.Close()
	info, err := root.Lstat(taskconventions.VolumeDataDir)
	if err != nil || !info.IsDir() { // a task that runs as the agent's user can do that
		return nil, fmt.Errorf("the directory %s was deleted or replaced; create it again", filepath.Join(d.root(),
			taskconventions.VolumeDataDir))
	}
	pieces := map[string]string{}
	options := dirarchive.WalkOptions{OwnerUID: int(info.Sys().(*syscall.Stat_t).Uid)}
	return pieces, dirarchive.Walk(ctx, root, options, func(p *dirarchive.Piece) error {
		pieces[dirarchive.PieceKey(p.Name)] = p.Stamp
		return visit(root, p)
	})
}

// archiver builds the stored content of one directory.
type archiver struct {
	store      *chunk.Store
	dir        *directory
	scratch    string
	known      stamps
	base       *chunk.Content         // the content that known describes; may be nil
	basePieces map[string]chunk.Entry // by dirarchive.PieceKey
	files      []chunk.TreeFile
}

// addToStore stores the directory's files, and pins the content for the caller. It reads only the pieces
// that have changed since the last stored version.
func (d *directory) addToStore(ctx context.Context, store *chunk.Store) (*chunk.Manifest, error) {
	scratch, err := d.newScratchDir()
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	a := &archiver{store: store, dir: d, scratch: scratch, known: d.trustedStamps()}
	if a.openBase(); a.base != nil {
		defer a.base.Close()
	}
	pieces, err := d.walk(ctx, a.addPiece)
	if err != nil {
		return nil, err
	}
	top, err := os.OpenRoot(d.path)
	if err != nil {
		return nil, err
	}
	defer top.Close()
	m, err := store.AddTree(ctx, chunk.TreeSource{Name: taskconventions.VolumeContentName, Root: top, OwnerUID: -1, Files: a.files})
	if err != nil {
		return nil, err
	}
	if err := d.markStored(m.Digest(), a.known, pieces); err != nil {
		store.Unpin(m.Digest())
		return nil, err
	}
	return m, nil
}

func (a *archiver) openBase() {
	digest, err := chunk.DigestFromBytes(a.known.Digest)
	if err != nil {
		return
	}
	if a.base, err = a.store.Open(digest); err != nil {
		a.base = nil
		return
	}
	a.basePieces = map[string]chunk.Entry{}
	for _, e := range a.base.Manifest().Entries[1:] {
		a.basePieces[dirarchive.PieceKey(path.Base(e.Path))] = e
	}
}

func (a *archiver) addPiece(root *os.Root, p *dirarchive.Piece) (err error) {
	key := dirarchive.PieceKey(p.Name)
	file := chunk.TreeFile{Path: p.Name, Mode: 0o600}
	earlier, exists := a.basePieces[key]
	switch {
	case exists && p.Stamp != "" && p.Stamp == a.known.Pieces[key] && a.base.HasFile(earlier.Path, earlier.Size):
		file.Base = a.base
		file.BasePath = earlier.Path
		file.Size = earlier.Size
	case p.DataPath != "":
		file.SourcePath = path.Join(filepath.Base(a.dir.root()), p.DataPath)
		file.Size = p.Size
	default:
		file.SourcePath = path.Join(scratchDir, p.Name)
		file.HardLink = true
		if file.Size, err = p.WriteFile(root, a.scratch); err != nil {
			return err
		}
		if a.store.AvailableBytes() <= 0 { // other tasks need the rest of the disk
			return fmt.Errorf("cannot archive the files: %w", chunk.ErrNoSpace)
		}
	}
	a.files = append(a.files, file)
	return nil
}

// markStored records that the files equal the given content. old has the stamps of the previous content.
func (d *directory) markStored(digest chunk.Digest, old stamps, pieces map[string]string) error {
	if !bytes.Equal(old.Digest, digest[:]) || !maps.Equal(old.Pieces, pieces) {
		if err := d.sync(); err != nil {
			return err
		}
		if err := writeJSON(filepath.Join(d.path, stampsFile), stamps{Digest: digest[:], Pieces: pieces}); err != nil {
			return err
		}
	}
	return d.update(func(r *Record) {
		r.IsRecorded = r.IsRecorded && bytes.Equal(r.Digest, digest[:])
		r.Digest = digest[:]
		r.IsStored = true
	})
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
	pieces, err := d.walk(ctx, func(*os.Root, *dirarchive.Piece) error { return nil })
	if err != nil {
		return nil // without stamps, the next store reads all files
	}
	digest := c.Manifest().Digest()
	return writeJSON(filepath.Join(d.path, stampsFile), stamps{Digest: digest[:], Pieces: pieces})
}
