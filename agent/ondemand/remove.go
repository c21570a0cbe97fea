package ondemand

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	"llmos/proto/util/atomicfile"
)

// This file turns the overlay of an ended task into a plain directory. The upper directory lacks the data
// of the restored files that the task has moved, so Localize must fetch that data before Remove.

// The attributes with which an overlay marks the entries of its upper directory.
const (
	redirectAttribute = "trusted.overlay.redirect" // the entry has another name in the lower directory
	metacopyAttribute = "trusted.overlay.metacopy" // the data of the file is in the lower directory
)

func hasAttribute(name, attribute string) bool {
	_, err := unix.Lgetxattr(name, attribute, nil)
	return err == nil
}

// upperEntries lists the entries of an upper directory that have no meaning without the overlay. All paths
// are relative to that directory.
type upperEntries struct {
	whiteouts []string
	stubs     []string // files without data
	moved     []string // renamed directories and stubs
}

func listUpperEntries(upper string) (list upperEntries, err error) {
	err = filepath.WalkDir(upper, func(full string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENAMETOOLONG) {
			return nil
		}
		if err != nil {
			return err
		}
		name, _ := filepath.Rel(upper, full) // full is below upper
		isStub := entry.Type().IsRegular() && hasAttribute(full, metacopyAttribute)
		if isStub {
			list.stubs = append(list.stubs, name)
		}
		if (isStub || entry.IsDir()) && hasAttribute(full, redirectAttribute) {
			list.moved = append(list.moved, name)
		}
		if entry.Type()&fs.ModeCharDevice != 0 { // the mount allows no devices
			list.whiteouts = append(list.whiteouts, name)
		}
		return nil
	})
	return list, err
}

// Localize copies the data of the restored files that an ended task has moved or touched to the node's
// disk. It handles the paths of the private directory for which isResult is true, and Remove deletes the
// others. lost has the paths that remain incomplete, and cause is the reason.
func (m Mount) Localize(ctx context.Context, isResult func(name string) bool) (lost []string, cause error) {
	upper := exec.LocalHomeDir(m.TaskDir)
	if upper == exec.HomeDir(m.TaskDir) {
		return nil, nil
	}
	list, err := listUpperEntries(upper)
	if err != nil {
		return nil, err
	}
	names := slices.Concat(list.moved, list.stubs)
	names = slices.DeleteFunc(names, func(name string) bool { return !isResult(name) })
	slices.Sort(names)
	names = slices.Compact(names)
	for i, name := range names {
		if cause = m.copyUpAll(ctx, name); cause != nil {
			lost = names[i:] // each further read could wait for the same holders
			break
		}
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	var encoded bytes.Buffer
	if err := gob.NewEncoder(&encoded).Encode(names); err != nil {
		return lost, errors.Join(cause, err)
	}
	return lost, errors.Join(cause, atomicfile.Write(m.path(localName), encoded.Bytes(), 0o600))
}

// copyUpAll makes the overlay copy the regular files at or below a path of the private directory.
func (m Mount) copyUpAll(ctx context.Context, top string) error {
	dir, err := HomeDir(m.TaskDir)
	if err != nil {
		return err
	}
	home, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer home.Close()
	return filepath.WalkDir(filepath.Join(dir, top), func(full string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		name, _ := filepath.Rel(dir, full) // full is below dir
		return copyUp(home.OpenFile(name, os.O_WRONLY|unix.O_NONBLOCK, 0))
	})
}

// copyUp closes a file that was opened for writing. The overlay has then copied the data, and the file
// has its old modification time.
func copyUp(f *os.File, err error) error {
	if err != nil {
		return err
	}
	return f.Close()
}

// Remove ends the mount permanently. The task's directories keep the files whose data is on the node. If
// Localize was not called, Remove records the moved files as lost; see [exec.LostPaths]. Remove does
// nothing if the task has no mount.
func (m Mount) Remove() error {
	if _, err := os.Lstat(exec.RestoreDir(m.TaskDir)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	defer m.lock()()
	spec, err := m.Load()
	if errors.Is(err, fs.ErrNotExist) && exec.LocalHomeDir(m.TaskDir) == exec.HomeDir(m.TaskDir) {
		return os.RemoveAll(exec.RestoreDir(m.TaskDir))
	}
	if err != nil {
		return err
	}
	if err := m.unmountAll(spec); err != nil {
		return err
	}
	if err := procfs.CheckNoMountsUnder(exec.RestoreDir(m.TaskDir)); err != nil {
		return err
	}
	if upper := exec.LocalHomeDir(m.TaskDir); upper != exec.HomeDir(m.TaskDir) {
		if err := m.removeOverlayEntries(upper); err != nil {
			return err
		}
	}
	for _, layer := range spec.Layers {
		upper := exec.UpperDir(m.TaskDir, layer.Name)
		// os.Rename does not replace an empty directory.
		if err := unix.Rename(upper, filepath.Join(m.TaskDir, layer.Name)); err != nil && err != unix.ENOENT {
			return fmt.Errorf("rename %s: %w", upper, err)
		}
	}
	return os.RemoveAll(exec.RestoreDir(m.TaskDir))
}

// removeOverlayEntries deletes what a reader of the upper directory would mistake for complete files.
func (m Mount) removeOverlayEntries(upper string) error {
	list, err := listUpperEntries(upper)
	if err != nil {
		return err
	}
	unneeded := slices.Concat(list.whiteouts, list.stubs)
	var results []string
	encoded, err := os.ReadFile(m.path(localName))
	if err == nil {
		err = gob.NewDecoder(bytes.NewReader(encoded)).Decode(&results)
	}
	if err != nil {
		if err := exec.MarkLostPaths(m.TaskDir, list.moved); err != nil {
			return err
		}
		results = list.moved
	}
	for _, name := range list.moved {
		if !isBelowAny(name, results) {
			unneeded = append(unneeded, name)
		}
	}
	root, err := os.OpenRoot(upper)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, name := range unneeded {
		if err := root.RemoveAll(name); err != nil {
			return err
		}
	}
	return nil
}

// isBelowAny reports whether name or one of its parents is among paths.
func isBelowAny(name string, paths []string) bool {
	for ; name != "."; name = filepath.Dir(name) {
		if slices.Contains(paths, name) {
			return true
		}
	}
	return false
}
