package arraymerge

import (
	"crypto/sha256"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
)

// This file moves the downloaded parts into one directory. It follows no symbolic links.

// Move moves the parts into dir, which must exist. located returns the file or directory of a part, or "" if
// the part has no planned file.
func (m *Merger) Move(dir string, located func(part int) string) error {
	for _, part := range m.newestFirst() {
		name := m.dirOf(part)
		if err := os.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			return err
		}
		from := located(part)
		if from == "" {
			continue
		}
		info, err := os.Lstat(from)
		if err != nil {
			return err
		}
		if !info.IsDir() {
			name = path.Join(name, info.Name())
		}
		if err := moveTree(from, dir, name, m.keepNewer); err != nil {
			return err
		}
	}
	return nil
}

// keepNewer handles a path that only the packs of a part have hidden from Plan.
func (m *Merger) keepNewer(from, to, name string) error {
	if !haveSameContent(from, to) {
		m.Conflicts.add(name)
	}
	return nil
}

// Overwrite moves the entries of the directory from into the directory to, whose other entries stay.
func Overwrite(from, to string) error {
	return moveTree(from, to, ".", func(from, to, _ string) error {
		if info, err := os.Lstat(to); err == nil && info.IsDir() {
			return &fs.PathError{Op: "replace the directory", Path: to, Err: fs.ErrExist}
		}
		if err := os.Remove(to); err != nil {
			return err
		}
		return os.Rename(from, to)
	})
}

// Add moves the entries of the directory from into the directory to. It calls conflict for each entry that to
// has with other content. name is the path of that entry in both directories.
func Add(from, to string, conflict func(name string) error) error {
	return moveTree(from, to, ".", func(from, to, name string) error {
		if haveSameContent(from, to) {
			return nil
		}
		return conflict(name)
	})
}

// RemoveOthers removes the entries of dir that the directory model lacks, or has with another type.
func RemoveOthers(model, dir string) error {
	return filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := os.Lstat(filepath.Join(model, name[len(dir):]))
		if err == nil && info.IsDir() == entry.IsDir() {
			return nil
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := os.RemoveAll(name); err != nil || !entry.IsDir() {
			return err
		}
		return fs.SkipDir
	})
}

// moveTree moves from to the path name in dir. It merges two directories, and calls collide for any other
// entry that exists.
func moveTree(from, dir, name string, collide func(from, to, name string) error) error {
	to := filepath.Join(dir, filepath.FromSlash(name))
	source, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if source.IsDir() { // the owner must be able to move the directory and its entries
		if err := os.Chmod(from, source.Mode().Perm()|0o700); err != nil {
			return err
		}
	}
	target, err := os.Lstat(to)
	if errors.Is(err, fs.ErrNotExist) {
		return os.Rename(from, to)
	}
	if err != nil {
		return err
	}
	if !source.IsDir() || !target.IsDir() {
		return collide(from, to, name)
	}
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := moveTree(filepath.Join(from, e.Name()), dir, path.Join(name, e.Name()), collide); err != nil {
			return err
		}
	}
	return nil
}

func haveSameContent(a, b string) bool {
	first, err := describeContent(a)
	second, otherErr := describeContent(b)
	return err == nil && otherErr == nil && first == second
}

// describeContent returns the target of a link, or the hash of a file. It fails for a directory.
func describeContent(name string) (string, error) {
	if target, err := os.Readlink(name); err == nil {
		return "link " + target, nil
	}
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	hash := sha256.New()
	_, err = io.Copy(hash, f)
	return string(hash.Sum(nil)), err
}
