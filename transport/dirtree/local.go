package dirtree

import (
	"cmp"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file lists the files that a user uploads. The files belong to that user, so a link can lead anywhere.

// Local is a chunk.Root for the file or directory at a path. It does not confine the names, so the agent must not use
// it for the files of a task.
type Local string

func (l Local) path(name string) string {
	if name == "." {
		return string(l)
	}
	return string(l) + "/" + name
}

// Name implements chunk.Root.
func (l Local) Name() string { return string(l) }

// Lstat implements chunk.Root.
func (l Local) Lstat(name string) (fs.FileInfo, error) { return os.Lstat(l.path(name)) }

// Stat implements chunk.Root.
func (l Local) Stat(name string) (fs.FileInfo, error) { return os.Stat(l.path(name)) }

// Readlink implements chunk.Root.
func (l Local) Readlink(name string) (string, error) {
	target, err := os.Readlink(l.path(name))
	return filepath.ToSlash(target), err
}

// OpenFile implements chunk.Root.
func (l Local) OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	return os.OpenFile(l.path(name), flag, perm)
}

// Walk lists the path as content with the given name. A link stays a link if its target is in the listing or does
// not exist. Any other link becomes a copy of its target, except for a link to a skipped directory.
func (l Local) Walk(ctx context.Context, name string, skip func(path string, isDir bool) bool) (*Listing, error) {
	o := WalkOptions{ResolveLink: l.resolveLink}
	if skip != nil {
		o.Skip = func(e *ListedEntry) bool { return skip(e.Path, e.Mode.IsDir() || e.IsSymlink() && l.isDir(e.Path)) }
	}
	listing, err := Walk(ctx, l, ".", name, o)
	if err != nil {
		return nil, err
	}
	for i, e := range listing.Entries {
		if !e.IsSymlink() {
			continue
		}
		target, _ := Resolve(e.Path, listing.Find)
		if info, err := l.Stat(e.Path); target == nil && err == nil && info.Mode().IsRegular() {
			listing.Entries[i] = (&walker{source: e.source}).newEntry(e.Path, info)
		}
	}
	return listing, nil
}

func (l Local) isDir(name string) bool {
	info, err := l.Stat(name)
	return err == nil && info.IsDir()
}

// resolveLink implements WalkOptions.ResolveLink.
func (l Local) resolveLink(name, target, followed string) (string, error) {
	if IsInnerLink(strings.TrimPrefix(name, followed+"/"), target) {
		return target, nil
	}
	resolved, err := filepath.EvalSymlinks(l.path(name))
	if os.IsPermission(err) {
		return "", err
	} else if err != nil {
		return target, nil
	}
	top, err := filepath.EvalSymlinks(l.path(followed))
	if err != nil {
		return "", err
	}
	dir, err := filepath.EvalSymlinks(l.path(parentOf(name)))
	if err != nil {
		return "", err
	}
	if containsPath(top, resolved) {
		relative, err := filepath.Rel(dir, resolved)
		return filepath.ToSlash(relative), err
	}
	if containsPath(resolved, dir) { // a copy would contain the link
		return target, nil
	}
	return "", nil
}

func containsPath(dir, name string) bool {
	relative, err := filepath.Rel(dir, name)
	return err == nil && filepath.IsLocal(relative)
}

// Find returns the entry with the given path, or nil.
func (l *Listing) Find(name string) *Entry {
	i, found := slices.BinarySearchFunc(l.Entries, name, func(e *ListedEntry, name string) int { return comparePaths(e.Path, name) })
	if !found {
		return nil
	}
	return &l.Entries[i].Entry
}

// ChangeTime returns the time of a file's latest change. Where the system records that time, it also covers a
// replacement that has kept an earlier modification time. info describes the file at path.
func ChangeTime(path string, info fs.FileInfo) time.Time {
	e := (&walker{source: &source{root: Local(path), top: "."}}).newEntry(".", info)
	return time.Unix(0, cmp.Or(e.Stat.ChangedNS, e.ModTime().UnixNano()))
}
