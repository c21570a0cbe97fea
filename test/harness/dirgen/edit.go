package dirgen

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// edit makes a few changes. It leaves some directories unchanged.
func (g *generator) edit() {
	for range g.IntN(8) {
		if g.scan(); g.err != nil {
			return
		}
		g.editEntry(pick(g, g.entries))
	}
	if g.scan(); g.err != nil || g.IntN(2) == 0 {
		return
	}
	for _, file := range g.files { // a random choice would rarely reach a large file
		if info, err := os.Stat(file); err == nil && info.Size() >= largeFileBytes-1 {
			g.editFile(file, info)
		}
	}
	g.addExpensiveEntries()
}

// scan lists the entries, and makes the directories writable.
func (g *generator) scan() {
	g.applyDirModes()
	g.files = nil
	g.entries = nil
	g.check(filepath.WalkDir(g.top, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		g.entries = append(g.entries, path)
		if d.Type().IsRegular() {
			g.files = append(g.files, path)
		}
		if !d.IsDir() {
			return nil
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		g.modes[path] = info.Mode()
		return os.Chmod(path, 0o700)
	}))
}

func (g *generator) editEntry(path string) {
	info, err := os.Lstat(path)
	if g.check(err); err != nil {
		return
	}
	isPermanent := slices.Contains([]string{g.top, filepath.Join(g.top, anchorFile), filepath.Join(g.top, anchorDir)}, path)
	switch n := g.IntN(8); {
	case n == 0 && !isPermanent:
		g.remove(path)
	case n <= 2 && !isPermanent: // the new entry can have another type
		g.remove(path)
		g.addEntry(path, maxDepth-1)
	case n == 3 && !isPermanent:
		g.rename(path, g.newPath(filepath.Dir(path)))
	case n == 4 && info.IsDir():
		g.modes[path] = pick(g, dirModes)
	case info.IsDir():
		g.addEntry(g.newPath(path), maxDepth-1)
	case info.Mode().IsRegular():
		g.editFile(path, info)
	}
}

func (g *generator) editFile(path string, info fs.FileInfo) {
	switch g.IntN(7) {
	case 0:
		g.check(os.Chmod(path, pick(g, fileModes)))
	case 1:
		g.setTime(path)
	case 2:
		g.modify(path, func(f *os.File) { g.writeAt(f, 1+g.IntN(100), info.Size()) })
	case 3:
		g.modify(path, func(f *os.File) { g.check(f.Truncate(max(0, info.Size()-1-g.Int64N(100)))) })
	case 4: // only the change time shows this edit
		g.modify(path, func(f *os.File) { g.writeAt(f, int(min(info.Size(), 64)), 0) })
		g.check(os.Chtimes(path, info.ModTime(), info.ModTime()))
	case 5: // an equal copy replaces the file, which ends a hard link
		data, err := os.ReadFile(path)
		g.check(err)
		g.check(os.Remove(path))
		g.check(os.WriteFile(path, data, 0o600))
		g.check(os.Chmod(path, info.Mode()))
		g.check(os.Chtimes(path, info.ModTime(), info.ModTime()))
	case 6:
		g.addHardLink(g.newPath(filepath.Dir(path)), path)
	}
}

func (g *generator) remove(path string) {
	isRemoved := func(name string) bool { return isWithin(name, path) }
	g.check(os.RemoveAll(path))
	g.files = slices.DeleteFunc(g.files, isRemoved)
	g.entries = slices.DeleteFunc(g.entries, isRemoved)
	maps.DeleteFunc(g.modes, func(name string, _ fs.FileMode) bool { return isRemoved(name) })
}

func (g *generator) rename(from, to string) {
	g.check(os.Rename(from, to))
	for dir, mode := range maps.Clone(g.modes) {
		if isWithin(dir, from) {
			delete(g.modes, dir)
			g.modes[to+dir[len(from):]] = mode
		}
	}
}

func isWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// Remove is like os.RemoveAll, and also removes the entries of read-only directories.
func Remove(dir string) error {
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error { // RemoveAll reports a failure
		if err == nil && d.IsDir() {
			_ = os.Chmod(path, 0o700)
		}
		return nil
	})
	return os.RemoveAll(dir)
}
