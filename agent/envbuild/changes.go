package envbuild

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"llmos/transport/dirarchive"
)

// This file carries the changes that a shell or notebook makes to its environment, such as installed
// packages, to a later task. The changes have the stored format of a volume.

const (
	baselineFile = "environment.json" // in the task's directory
	locationFile = "location.json"    // next to the pieces of the archive
)

// baseline describes the environment of a task before any changes.
type baseline struct {
	Dir       string   `json:"dir"` // Task.Writable, relative to the task's directory
	Location  Location `json:"location"`
	Owner     Owner    `json:"owner"`
	SourceDir string   `json:"source_dir"`
	// Files lists the task's own copy of the environment. It is nil if Dir is the upper layer of an overlay.
	Files map[string]entryState `json:"files,omitempty"`
}

type entryState struct {
	Inode      uint64      `json:"i"`
	Size       int64       `json:"s"`
	ModifiedNS int64       `json:"t"`
	Mode       fs.FileMode `json:"m"`
}

func stateOfEntry(info fs.FileInfo) entryState {
	return entryState{info.Sys().(*syscall.Stat_t).Ino, info.Size(), info.ModTime().UnixNano(), info.Mode()}
}

// isConnection reports whether Connect creates the path for each task.
func (b *baseline) isConnection(name string) bool {
	top, _, _ := strings.Cut(name, "/")
	return top == workdirLink || top == b.SourceDir
}

// TrackChanges records the state of a connected environment in the task's directory. The task sees the
// environment at the path at.
func TrackChanges(taskDir string, t Task, at string) error {
	root, err := os.OpenRoot(t.Base)
	if err != nil {
		return err
	}
	defer root.Close()
	l, err := readLayout(root)
	if err != nil {
		return err
	}
	b := baseline{Location: Location{Root: at, Workdir: t.Workdir}, Owner: t.Owner, SourceDir: l.SourceDir}
	if b.Dir, err = filepath.Rel(taskDir, t.Writable); err != nil {
		return err
	}
	if t.Writable == t.Base {
		if b.Files, err = listFiles(root); err != nil {
			return err
		}
	}
	return writeJSON(filepath.Join(taskDir, baselineFile), b)
}

func listFiles(root *os.Root) (map[string]entryState, error) {
	files := map[string]entryState{}
	return files, fs.WalkDir(root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil {
			files[name] = stateOfEntry(info)
		}
		return err
	})
}

// openBaseline returns nil if TrackChanges was not called for the task. Otherwise, the caller must close
// the directory that receives the task's changes.
func openBaseline(taskDir string) (*baseline, *os.Root, error) {
	data, err := os.ReadFile(filepath.Join(taskDir, baselineFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	}
	b := &baseline{}
	if err := errors.Join(err, json.Unmarshal(data, b)); err != nil {
		return nil, nil, err
	}
	top, err := os.OpenRoot(taskDir)
	if err != nil {
		return nil, nil, err
	}
	defer top.Close()
	if info, err := top.Lstat(b.Dir); err != nil || !info.IsDir() { // a task can replace its own copy
		return nil, nil, errors.New("the environment's directory is missing")
	}
	root, err := top.OpenRoot(b.Dir)
	return b, root, err
}

// Changes lists what an ended task has changed in its environment. Create it with ScanChanges, and close it
// afterward.
type Changes struct {
	Bytes int64 // size of the changed files

	location Location
	root     *os.Root
	pieces   []*dirarchive.Piece
}

// ScanChanges returns nil if the task in taskDir has no tracked environment, or has not changed it.
func ScanChanges(ctx context.Context, taskDir string) (*Changes, error) {
	b, root, err := openBaseline(taskDir)
	if b == nil || err != nil {
		return nil, err
	}
	c := &Changes{location: b.Location, root: root}
	options := dirarchive.WalkOptions{OwnerUID: b.Owner.UID, IsUpperLayer: b.Files == nil, Deleted: b.deletedPaths(root)}
	hasChanges := len(options.Deleted) > 0
	options.Include = func(name string, info fs.FileInfo) bool {
		isBytecode := info.Mode().IsRegular() && path.Base(path.Dir(name)) == "__pycache__"
		if isBytecode || b.isConnection(name) || b.Files[name] == stateOfEntry(info) {
			return false
		}
		hasChanges = true
		c.Bytes += info.Size()
		return true
	}
	err = dirarchive.Walk(ctx, root, options, func(p *dirarchive.Piece) error {
		c.pieces = append(c.pieces, p)
		return nil
	})
	if err != nil || !hasChanges {
		c.Close()
		return nil, err
	}
	return c, nil
}

// deletedPaths returns the missing entries of the directories that still exist.
func (b *baseline) deletedPaths(root *os.Root) (names []string) {
	dirs := map[string]bool{".": true}
	for _, name := range slices.Sorted(maps.Keys(b.Files)) { // parents come first
		if !dirs[path.Dir(name)] || b.isConnection(name) {
			continue
		}
		switch info, err := root.Lstat(name); {
		case errors.Is(err, fs.ErrNotExist):
			names = append(names, name)
		case err == nil && info.IsDir():
			dirs[name] = true
		}
	}
	return names
}

// Close releases the environment's directory.
func (c *Changes) Close() { _ = c.root.Close() }

// CopyTo writes the changes into the new directory dest.
func (c *Changes) CopyTo(ctx context.Context, dest string) error {
	if err := os.Mkdir(dest, 0o755); err != nil {
		return err
	}
	for _, p := range c.pieces {
		if _, err := p.WriteFile(ctx, dirarchive.Files{Root: c.root}, filepath.Join(dest, p.Name)); err != nil || ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
	}
	return writeJSON(filepath.Join(dest, locationFile), c.location)
}

// RestoreChanges applies a result of CopyTo to the tracked environment of a task that has not started. It
// does nothing if the task has no such environment.
func RestoreChanges(ctx context.Context, taskDir string, saved *os.Root) error {
	b, root, err := openBaseline(taskDir)
	if b == nil || err != nil {
		return err
	}
	defer root.Close()
	var earlier Location
	data, _, err := readLimited(saved, locationFile)
	if err := errors.Join(err, json.Unmarshal(data, &earlier)); err != nil {
		return fmt.Errorf("cannot read %s: %w", locationFile, err)
	}
	source, err := dirarchive.DirSource(saved)
	if err != nil {
		return err
	}
	options := dirarchive.ExtractOptions{Target: dirarchive.ExistingDir, UID: b.Owner.UID, GID: b.Owner.GID}
	if b.Files == nil {
		options.Target = dirarchive.UpperLayer
	}
	if err := dirarchive.Extract(ctx, source, root, options); err != nil {
		return err
	}
	return Move(root.Name(), earlier, b.Location, b.Owner)
}
