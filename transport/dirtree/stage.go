package dirtree

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"

	"llmos/transport/chunk"
)

// This file gives the files of a node's store to a task.

// StageOptions selects the files that a task gets, and how the task gets them.
type StageOptions struct {
	chunk.StageOptions
	// Tree, if set, has the entries to stage. It must be from any copy of the content, and Files must be
	// Tree.Files.
	Tree *Tree
	// OmitOuterLinks omits the links that can lead out of the tree, so that the agent can work in the result.
	OmitOuterLinks bool
}

// Stage is like StageAt, and atomically places the content in the new directory dir. It returns the path of the staged
// file or directory.
func Stage(ctx context.Context, store *chunk.Store, d chunk.Digest, dir string, o StageOptions) (staged string, err error) {
	tmp := dir + ".staging"
	for _, leftover := range []string{tmp, dir} {
		if err := removeTree(leftover); err != nil {
			return "", fmt.Errorf("stage %s: %w", d, err)
		}
	}
	if err := os.Mkdir(tmp, 0o700); err != nil {
		return "", fmt.Errorf("stage %s: %w", d, err)
	}
	isPrivate, err := stage(ctx, store, d, o, func(t *Tree, _ *ExtractOptions) (string, error) {
		staged = filepath.Join(dir, t.Name)
		return filepath.Join(tmp, t.Name), nil
	})
	if err == nil && !isPrivate {
		err = os.Chmod(tmp, 0o755)
	}
	if err == nil && o.UID >= 0 {
		err = os.Lchown(tmp, o.UID, o.GID)
	}
	if err == nil {
		err = os.Rename(tmp, dir)
	}
	if err != nil {
		return "", errors.Join(err, removeTree(tmp))
	}
	return staged, nil
}

// A PrepareFunc returns the path at which to create the selected tree. It can change the options.
type PrepareFunc func(*Tree, *ExtractOptions) (dest string, err error)

// StageAt verifies content and creates its files at the path that prepare returns. That path must
// be in a directory that only the task's user can enter, because a link to the store makes a private file readable. The
// error wraps chunk.ErrCorrupt if the content does not match its digest.
func StageAt(ctx context.Context, store *chunk.Store, d chunk.Digest, o StageOptions, prepare PrepareFunc) error {
	_, err := stage(ctx, store, d, o, prepare)
	return err
}

// stage implements StageAt. It reports whether it has linked a private file.
func stage(ctx context.Context, store *chunk.Store, d chunk.Digest, o StageOptions, prepare PrepareFunc) (bool, error) {
	var isPrivate atomic.Bool
	err := store.Stage(ctx, d, o.StageOptions, func(c *chunk.Content, stager *chunk.Stager) (err error) {
		t := o.Tree
		if t == nil {
			t, err = readFiles(c, o.Files)
		}
		if err != nil {
			return err
		}
		t = t.Select(func(e *Entry) bool {
			isOuter := e.IsSymlink() && !IsInnerLink(e.Path, e.Link)
			isSelected := o.Tree != nil || !e.Mode.IsRegular() || o.Files.Contains(int(e.File))
			return isSelected && (!isOuter || !o.OmitOuterLinks)
		})
		for i := range t.Entries {
			t.Entries[i].Content = c
		}
		x := ExtractOptions{Owner: OwnerOrNil(o.UID, o.GID)}
		x.Place = func(e *Entry, dst string) (Placement, error) {
			isLinked, err := stager.Place(ctx, int(e.File), dst, e.ModTime())
			if isLinked && e.Mode&0o004 == 0 {
				isPrivate.Store(true)
			}
			if isLinked {
				return Linked, err
			}
			return Placed, err
		}
		dest, err := prepare(t, &x)
		if err != nil {
			return err
		}
		if err := t.makeRoom(store, dest, &x); err != nil {
			return err
		}
		return t.Extract(ctx, dest, x)
	})
	return isPrivate.Load(), err
}

// makeRoom frees disk space for the packed files; the stager allocates the others. No task uses dest yet, so an update
// first deletes the files that it would replace. It then needs no more space than a new copy.
func (t *Tree) makeRoom(store *chunk.Store, dest string, x *ExtractOptions) error {
	info, err := os.Lstat(dest)
	isRecycled := err == nil && info.IsDir() && t.IsDir() && x.Update && x.Delete && x.IsCurrent != nil
	var kept []Entry
	var reader Reader
	var packedBytes int64
	for i := range t.Entries {
		e := &t.Entries[i]
		if isRecycled && (e.isDir() || e.Mode.IsRegular() && x.IsCurrent(e, &reader)) {
			kept = append(kept, *e)
		} else if !e.IsWholeFile() {
			packedBytes += e.Size
		}
	}
	if isRecycled {
		if err := deleteUnlisted(dest, kept); err != nil {
			return err
		}
		x.Delete = false
		x.Replace = true
	}
	return store.MakeRoom(packedBytes)
}

// Files returns the files of the manifest that have the tree's data. The tree must be from one content.
func (t *Tree) Files() chunk.FileSet {
	var m *chunk.Manifest
	needed := map[int]bool{}
	for _, e := range t.Entries {
		if e.Size > 0 {
			m = e.Content.Manifest()
			needed[int(e.File)] = true
		}
	}
	if m == nil {
		return chunk.FileSet{}
	}
	index, hasIndex := findIndex(m)
	return m.SelectFiles(func(file int) bool {
		return needed[file] || m.Entries[file].Size == 0 || hasIndex && (file == index || file == index+1)
	})
}
