package objstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// dirStore stores each object as a file under root. Files whose names start with a dot are writes
// in progress.
type dirStore struct{ root string }

func openDirStore(root string) (Store, error) {
	root = filepath.Clean(root)
	if err := os.MkdirAll(root, 0o700); err != nil {
		return nil, invalidArgumentError("cannot create the storage directory %s: %w", root, err).Hint("choose a directory that llmos can write to")
	}
	return &dirStore{root: root}, nil
}

func (s *dirStore) filePath(name string) string {
	return filepath.Join(s.root, filepath.FromSlash(name))
}

// Put writes and syncs a temporary file and then renames it, so that a partial object is never
// visible, even after a host crash.
func (s *dirStore) Put(ctx context.Context, name string, data io.Reader, size int64) error {
	if err := validatePut(name, size); err != nil {
		return err
	}
	if err := s.writeAtomically(ctx, s.filePath(name), data, size); err != nil {
		return fmt.Errorf("write object %s: %w", name, err)
	}
	return nil
}

func (s *dirStore) writeAtomically(ctx context.Context, path string, data io.Reader, size int64) error {
	file, err := s.createTempFile(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	n, err := io.Copy(file, &contextReader{ctx, io.LimitReader(data, size+1)})
	if err == nil && n != size {
		err = fmt.Errorf("received %d bytes, expected %d", n, size)
	}
	if err == nil {
		err = file.Sync()
	}
	if err = errors.Join(err, file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), path)
}

// createTempFile creates dir and a temporary file in dir. It retries because a concurrent Delete
// may remove the empty directory between the two steps.
func (s *dirStore) createTempFile(dir string) (file *os.File, err error) {
	const tries = 5
	for range tries {
		if err = os.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
		if file, err = os.CreateTemp(dir, ".put-*"); !errors.Is(err, fs.ErrNotExist) {
			return file, err
		}
	}
	return nil, err
}

// contextReader is a reader that fails once its context is done.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c *contextReader) Read(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(b)
}

// Get opens the object's file. Replacing or deleting the object later does not affect the reader.
func (s *dirStore) Get(_ context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	if err := validateName(name); err != nil {
		return nil, err
	}
	file, err := os.Open(s.filePath(name))
	if isNotExist(err) {
		return nil, ErrNotFound
	}
	if err != nil {
		return nil, fmt.Errorf("read object %s: %w", name, err)
	}
	if info, err := file.Stat(); err != nil || info.IsDir() {
		return nil, errors.Join(ErrNotFound, file.Close())
	}
	if length < 0 {
		length = maxObjectBytes
	}
	return &fileSectionReader{io.NewSectionReader(file, max(offset, 0), length), file}, nil
}

// isNotExist reports whether err means that the file does not exist, including the case where a
// parent path is not a directory.
func isNotExist(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

type fileSectionReader struct {
	*io.SectionReader
	file *os.File
}

func (s *fileSectionReader) Close() error { return s.file.Close() }

// List walks the directory tree in the byte order of full object names.
func (s *dirStore) List(ctx context.Context, prefix string) iter.Seq2[ObjectInfo, error] {
	return func(yield func(ObjectInfo, error) bool) {
		dir := prefix[:max(strings.LastIndexByte(prefix, '/'), 0)]
		if dir != "" && validateName(dir) != nil {
			return // No valid object name has this prefix.
		}
		s.walk(ctx, dir, prefix, yield)
	}
}

// walk yields the objects under dir that match prefix. It returns false if the iteration must stop.
func (s *dirStore) walk(ctx context.Context, dir, prefix string, yield func(ObjectInfo, error) bool) bool {
	entries, err := os.ReadDir(s.filePath(dir))
	if isNotExist(err) {
		return true
	}
	if err = cmp.Or(ctx.Err(), err); err != nil {
		yield(ObjectInfo{}, fmt.Errorf("list the objects in %s: %w", s.filePath(dir), err))
		return false
	}
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(sortKey(a), sortKey(b)) })
	for _, e := range entries {
		name := e.Name()
		if dir != "" {
			name = dir + "/" + name
		}
		if strings.HasPrefix(e.Name(), ".") || !canMatchPrefix(name, prefix, e.IsDir()) {
			continue
		}
		if e.IsDir() {
			if !s.walk(ctx, name, prefix, yield) {
				return false
			}
			continue
		}
		info, err := e.Info()
		if err != nil {
			continue // The file was deleted concurrently.
		}
		if !yield(ObjectInfo{Name: name, Bytes: info.Size(), Modified: info.ModTime()}, nil) {
			return false
		}
	}
	return true
}

// sortKey returns the key that sorts directory entries in the order of full object names, where a
// slash follows each directory name.
func sortKey(e fs.DirEntry) string {
	if e.IsDir() {
		return e.Name() + "/"
	}
	return e.Name()
}

// canMatchPrefix reports whether name starts with prefix or is a directory that may contain such a
// name.
func canMatchPrefix(name, prefix string, isDir bool) bool {
	return strings.HasPrefix(name, prefix) || isDir && strings.HasPrefix(prefix, name+"/")
}

// Delete removes the object's file and any parent directories that become empty.
func (s *dirStore) Delete(_ context.Context, name string) error {
	if err := validateName(name); err != nil {
		return err
	}
	path := s.filePath(name)
	if info, err := os.Lstat(path); err == nil && info.IsDir() {
		return nil
	}
	if err := os.Remove(path); err != nil && !isNotExist(err) {
		return fmt.Errorf("delete object %s: %w", name, err)
	}
	for dir := filepath.Dir(path); len(dir) > len(s.root) && os.Remove(dir) == nil; {
		dir = filepath.Dir(dir)
	}
	return nil
}
