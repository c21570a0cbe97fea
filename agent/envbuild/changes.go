package envbuild

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"strings"

	"llmos/agent/recordfile"
	"llmos/transport/dirtree"
)

// This file carries the changes that a shell or notebook makes to its environment, such as installed
// packages, to a later task.

const (
	baselineFile = "environment.json" // in the task's directory
	locationFile = "location.json"    // in the task's directory, and in the stored changes
	changesDir   = "files"            // in the stored changes

	maxLocationBytes = 64 << 10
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

func stateOfEntry(e *dirtree.ListedEntry) entryState {
	return entryState{e.Stat.Inode, e.Stat.Size, e.Stat.ModifiedNS, e.Mode}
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
		l, err := dirtree.Walk(context.Background(), root, ".", "", dirtree.WalkOptions{})
		if err != nil {
			return err
		}
		b.Files = map[string]entryState{}
		for _, e := range l.Entries {
			b.Files[e.Path] = stateOfEntry(e)
		}
	}
	return writeJSON(filepath.Join(taskDir, baselineFile), b)
}

// openBaseline returns nil if TrackChanges was not called for the task. Otherwise, the caller must close
// the directory that receives the task's changes.
func openBaseline(taskDir string) (*baseline, *os.Root, error) {
	b := &baseline{}
	if found, err := recordfile.ReadOptionalJSON(filepath.Join(taskDir, baselineFile), b); !found {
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
	Bytes   int64 // size of the changed files
	Listing *dirtree.Listing

	root *os.Root
}

// ScanChanges returns nil if the task in taskDir has no tracked environment, or has not changed it.
func ScanChanges(ctx context.Context, taskDir string) (*Changes, error) {
	b, root, err := openBaseline(taskDir)
	if b == nil || err != nil {
		return nil, err
	}
	c := &Changes{root: root}
	if err := c.scan(ctx, taskDir, b); err != nil || c.Listing == nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Changes) scan(ctx context.Context, taskDir string, b *baseline) error {
	files, err := dirtree.Walk(ctx, c.root, ".", "", dirtree.WalkOptions{IsUpperLayer: b.Files == nil})
	if err != nil {
		return err
	}
	if err := files.CheckComplete(); err != nil {
		return err
	}
	if err := files.CheckHardLinks(b.Owner.UID); err != nil {
		return err
	}
	files.AddDeletions(maps.Keys(b.Files))
	hasChanges := false
	files.Keep(func(e *dirtree.ListedEntry) bool {
		isBytecode := e.Mode.IsRegular() && path.Base(path.Dir(e.Path)) == "__pycache__"
		if e.Mode.IsDir() || isBytecode || b.isConnection(e.Path) || b.Files[e.Path] == stateOfEntry(e) {
			return e.Mode.IsDir()
		}
		hasChanges = true
		c.Bytes += e.Size
		return true
	})
	if !hasChanges {
		return nil
	}
	if err := writeJSON(filepath.Join(taskDir, locationFile), b.Location); err != nil {
		return err
	}
	location, err := dirtree.Walk(ctx, dirtree.Local(taskDir), locationFile, "", dirtree.WalkOptions{})
	if err != nil {
		return err
	}
	c.Listing = dirtree.NewListing("")
	c.Listing.Graft(changesDir, files)
	c.Listing.Graft(locationFile, location)
	return nil
}

// Close releases the environment's directory.
func (c *Changes) Close() { _ = c.root.Close() }

// RestoreChanges applies stored Changes to the tracked environment of a task that has not started. It
// does nothing if the task has no such environment.
func RestoreChanges(ctx context.Context, taskDir string, saved *dirtree.Tree) error {
	b, root, err := openBaseline(taskDir)
	if b == nil || err != nil {
		return err
	}
	defer root.Close()
	var earlier Location
	location := saved.Sub(locationFile)
	if location == nil {
		return fmt.Errorf("%s is missing", locationFile)
	}
	if err := json.NewDecoder(io.LimitReader(location.Entries[0].Open(), maxLocationBytes)).Decode(&earlier); err != nil {
		return fmt.Errorf("cannot read %s: %w", locationFile, err)
	}
	files := saved.Sub(changesDir)
	if files == nil { // release 0.10.0 has stored the changes
		files, err = dirtree.ReadPieces(saved)
	}
	if err != nil || !files.IsDir() {
		return cmp.Or(err, dirtree.ErrInvalid)
	}
	o := dirtree.ExtractOptions{Owner: dirtree.OwnerOrNil(b.Owner.UID, b.Owner.GID), Update: true, Replace: true}
	o.IsUpperLayer = b.Files == nil
	if err := files.Extract(ctx, root.Name(), o); err != nil {
		return err
	}
	return Move(root.Name(), earlier, b.Location, b.Owner)
}
