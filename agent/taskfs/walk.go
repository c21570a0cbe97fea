package taskfs

import (
	"io/fs"
	"os"
	"path"

	"golang.org/x/sys/unix"
)

// walkBatchSize is the number of names that Walk reads at a time. A directory can contain millions
// of files.
const walkBatchSize = 512

// Entry is a file that Walk has found.
type Entry struct {
	Dir, Name string // Dir is relative to the top directory, whose own name is "."
	Depth     int    // 0 for the top directory
	Stat      unix.Stat_t
}

// IsDir reports whether the entry is a directory.
func (e *Entry) IsDir() bool { return e.Stat.Mode&unix.S_IFMT == unix.S_IFDIR }

// Walk calls visit for d and for the files below d, parents first. visit can return fs.SkipDir to
// omit the contents of a directory. Any other error ends the walk, and Walk returns that error.
// visit must limit the depth, because each level holds a file descriptor. visit must not retain the
// Entry or use this package.
//
// Walk opens only directories and follows no symbolic links, even if the task replaces an entry
// during the walk. It omits hidden, inaccessible and deleted files.
func (d *Dir) Walk(visit func(*Entry) error) error {
	return AsUser(d.access.user, func() error { return d.walk(d.fd, &Entry{Name: "."}, visit) })
}

// walk visits the entry e of the open directory parent, and then the contents of e.
func (d *Dir) walk(parent int, e *Entry, visit func(*Entry) error) error {
	if unix.Fstatat(parent, e.Name, &e.Stat, unix.AT_SYMLINK_NOFOLLOW) != nil {
		return nil
	}
	if err := visit(e); err == fs.SkipDir {
		return nil
	} else if err != nil || !e.IsDir() {
		return err
	}
	fd, err := unix.Openat(parent, e.Name, dirFlags&^unix.O_PATH, 0)
	if err != nil {
		return nil
	}
	list := os.NewFile(uintptr(fd), e.Name)
	defer list.Close()
	var opened unix.Stat_t
	if unix.Fstat(fd, &opened) != nil || opened.Dev != e.Stat.Dev || opened.Ino != e.Stat.Ino {
		return nil // visit has accepted a different directory
	}
	child := Entry{Dir: path.Join(e.Dir, e.Name), Depth: e.Depth + 1}
	for {
		names, err := list.Readdirnames(walkBatchSize)
		for _, child.Name = range names {
			if !d.isOwn && d.access.check(fd, child.Name) != nil {
				continue
			}
			if err := d.walk(fd, &child, visit); err != nil {
				return err
			}
		}
		if err != nil {
			return nil
		}
	}
}
