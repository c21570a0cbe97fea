package chunk

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"unicode/utf8"
)

const (
	maxNameBytes     = 255 // length of the content's name
	maxManifestDepth = 64  // nested directories; deeper trees are packed
)

// Root is a directory whose methods accept only names that stay inside the directory. *os.Root
// implements Root. The agent uses an implementation that has only the rights of a task.
type Root interface {
	Name() string
	Lstat(name string) (fs.FileInfo, error)
	Stat(name string) (fs.FileInfo, error)
	Readlink(name string) (string, error)
	OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error)
}

// Source is a file or directory to add to a Store. A symbolic link to a file under Root is
// followed. A link to a directory inside the content is kept as a link. Links to other places are
// rejected.
type Source struct {
	Root      Root   // for example, a task's working directory
	Path      string // path of the file or directory, relative to Root
	OwnerUID  int    // user ID that must own every file; negative allows any owner
	SkipName  string // name of a top-level entry of the directory to omit
	Quiescent bool   // all writers have finished, so a dangling link is not waiting for its target to be written
	HardLink  bool   // hard-link files into the store where possible; a later write to such a file corrupts the content

	// Omit has the paths below Path, relative to Root, that are not stored.
	Omit map[string]bool

	// Verify, if set, is called after all files have been read. An error discards the copy. Add
	// detects a change only to the file that it is reading, so Verify must check the other files.
	Verify func() error
	// OnCopied, if set, is called with the size of each file after the file has been read.
	OnCopied func(bytes int64)

	imported *Import // set if the files belong to an import, so that Add may move or delete them
}

func unsupportedSourceError(format string, args ...any) error {
	return DetailedError{Kind: ErrUnsupportedSource, Detail: fmt.Errorf(format, args...)}
}

// buildManifestEntries walks the source and fills m.Entries. It returns an error for a source that
// a manifest cannot describe.
func (src *Source) buildManifestEntries(m *Manifest) error {
	name := path.Base(src.Path)
	if !utf8.ValidString(name) || len(name) > maxNameBytes {
		return unsupportedSourceError("the file name is too long or is not valid UTF-8")
	}
	if err := src.appendEntries(m, src.Path, name, maxManifestDepth); err != nil {
		return err
	}
	slices.SortFunc(m.Entries, func(a, b Entry) int { return strings.Compare(a.Path, b.Path) })
	text := 0
	for _, e := range m.Entries {
		text += len(e.Path)
	}
	if _, packed := m.packedFileCount(); packed || text > maxPathTextBytes { // a tree that looks like packs must be packed too
		return errTooManyEntries
	}
	return nil
}

func (src *Source) appendEntries(m *Manifest, name, dstPath string, depth int) error {
	top := dstPath == path.Base(src.Path)
	info, err := src.Root.Lstat(name)
	if err == nil && info.Mode()&fs.ModeSymlink != 0 {
		if !top {
			if text, err := src.resolveSymlink(name, dstPath); err != nil || text != "" {
				return cmp.Or(err, errHasSymlinks)
			}
		}
		info, err = src.Root.Stat(name)
	}
	switch {
	case IsSymlinkEscape(src.Root, name, err):
		return unsupportedSourceError("%s is a symbolic link that points outside the working directory", dstPath)
	case errors.Is(err, fs.ErrNotExist) && top:
		return unsupportedSourceError("%s does not exist in the working directory", name)
	case err != nil:
		return sourceReadError(dstPath, err)
	case len(m.Entries) >= MaxEntries:
		return errTooManyEntries
	case depth == 0:
		return errTooManyEntries
	case !top && isSocketOrPipe(info):
		return nil
	case !info.IsDir() && !info.Mode().IsRegular():
		return unsupportedSourceError("%s is not a regular file or a directory", dstPath)
	}
	if !info.IsDir() {
		m.Entries = append(m.Entries, Entry{Path: dstPath, Mode: src.fileMode(info), Size: info.Size(), diskBytes: allocatedBytes(info)})
		return nil
	}
	m.Entries = append(m.Entries, Entry{Path: dstPath, Dir: true, Mode: info.Mode().Perm()})
	names, err := ReadDirNames(src.Root, name, MaxEntries)
	if err != nil {
		return sourceReadError(dstPath, err)
	}
	for _, n := range names {
		if n == src.SkipName && top || src.Omit[path.Join(name, n)] {
			continue
		}
		if err := src.appendEntries(m, path.Join(name, n), path.Join(dstPath, n), depth-1); err != nil {
			return err
		}
	}
	return nil
}

// sourceReadError classifies a read error: a permission error is ErrUnsupportedSource, and any
// other error is ErrSourceChanged.
func sourceReadError(dstPath string, err error) error {
	if errors.Is(err, ErrUnsupportedSource) { // the Root has classified the error
		return err
	}
	if _, fromKernel := errors.AsType[syscall.Errno](err); !fromKernel && errors.Is(err, fs.ErrPermission) {
		return unsupportedSourceError("%v", err) // the Root has rejected the path
	}
	if errors.Is(err, fs.ErrPermission) {
		return unsupportedSourceError("no permission to read %s; grant access with chmod u+rX", dstPath)
	}
	return fmt.Errorf("%w: %s: %w", ErrSourceChanged, dstPath, err)
}

// ReadDirNames returns at most limit names from the directory dir under root, sorted.
func ReadDirNames(root Root, dir string, limit int) ([]string, error) {
	d, err := root.OpenFile(dir, os.O_RDONLY|syscall.O_NONBLOCK, 0) // O_NONBLOCK in case dir is a named pipe
	if err != nil {
		return nil, err
	}
	defer d.Close()
	names, err := d.Readdirnames(limit)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	slices.Sort(names)
	return names, err
}

// IsSymlinkEscape reports whether err, from opening name, was caused by a symbolic link that points
// outside root.
func IsSymlinkEscape(root Root, name string, err error) bool {
	if err == nil {
		return false
	}
	for at := name; at != "." && at != "/"; at = path.Dir(at) {
		if info, lerr := root.Lstat(at); lerr == nil && info.Mode()&fs.ModeSymlink != 0 {
			return !errors.Is(err, fs.ErrNotExist)
		}
	}
	return false
}
