package codecopy

import (
	"crypto/sha256"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/transport/dirtree"
)

// This file moves the unchanged code files of a finished task into a directory of recycled code,
// from which one later task takes them. See "Uploaded code" in agent/content/DESIGN.md.

const (
	recycledLinkName = "code.spare" // in a task directory; links to the task's recycled code

	// Entries of a directory of recycled code.
	recycledRootName    = "root" // the files; exists once it is complete
	recycledPartialName = "partial"
	recycledStagedName  = "staged"  // the stagedFiles of the task
	recycledOfferedName = "offered" // the stagedFiles in the root

	maxClockTick = 20 * time.Millisecond // upper bound on the resolution of file times
)

var errNotRecyclable = errors.New("the file has changed or is in use")

// stagedFile identifies the data of a file that came from a snapshot.
type stagedFile struct {
	Sum          [sha256.Size]byte // of the file in the manifest
	Offset, Size int64
	ModifiedNS   int64 // a file with another time was not staged, or has changed
}

// stagedFiles is indexed by path.
type stagedFiles map[string]stagedFile

// RecycledCodeLink returns a path that exists for as long as the task in taskDir may write to its
// directory of recycled code.
func RecycledCodeLink(taskDir string) string { return filepath.Join(taskDir, recycledLinkName) }

// TakeRecycledCode moves the files in a directory of recycled code to the new directory dest, and records that dest
// will have the files of tree. The result implements dirtree.ExtractOptions.IsCurrent for dest.
func TakeRecycledCode(recycled, dest string, tree *dirtree.Tree) (isCurrent func(*dirtree.Entry) bool, err error) {
	var offered stagedFiles
	err = readGob(filepath.Join(recycled, recycledOfferedName), &offered)
	if err != nil || os.Rename(filepath.Join(recycled, recycledRootName), dest) != nil {
		offered = nil
	}
	for _, name := range []string{recycledOfferedName, recycledRootName} {
		if err := os.RemoveAll(filepath.Join(recycled, name)); err != nil {
			return nil, err
		}
	}
	staged := stagedFiles{}
	sums := map[int32][sha256.Size]byte{}
	for _, e := range tree.Entries {
		if e.Size == 0 || e.Modified == 0 || e.Link != "" {
			continue
		}
		if _, isKnown := sums[e.File]; !isKnown {
			sums[e.File] = e.Content.Manifest().FileSum(int(e.File))
		}
		staged[e.Path] = stagedFile{sums[e.File], e.Offset, e.Size, e.Modified}
	}
	isCurrent = func(e *dirtree.Entry) bool {
		old, isOffered := offered[e.Path]
		old.ModifiedNS = e.Modified
		return isOffered && old == staged[e.Path]
	}
	return isCurrent, writeGob(filepath.Join(recycled, recycledStagedName), staged)
}

func changeTimeOf(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Ctim.Nano() }

// awaitLaterChangeTime reports whether a change to a file now gets a later time than newest. It
// waits for at most one tick of the file system's clock.
func awaitLaterChangeTime(recycled string, newest int64) bool {
	for range maxClockTick / time.Millisecond {
		if os.Chmod(recycled, 0o700) != nil {
			return false
		}
		if info, err := os.Stat(recycled); err == nil && changeTimeOf(info) > newest {
			return true
		}
		time.Sleep(time.Millisecond)
	}
	return false
}

// recycler moves files from a working directory into a directory of recycled code.
type recycler struct {
	index  *index
	staged stagedFiles
	home   *os.Root
	dest   string
}

// recycle moves the unchanged files of a finished task's code into the task's directory of recycled
// code. After an error, that directory stays incomplete and is never used.
func recycle(taskDir string, home *os.Root, x *index) error {
	recycled, err := os.Readlink(RecycledCodeLink(taskDir))
	if err != nil {
		return err
	}
	defer os.Remove(RecycledCodeLink(taskDir))
	r := recycler{index: x, home: home, dest: filepath.Join(recycled, recycledPartialName)}
	if err := readGob(filepath.Join(recycled, recycledStagedName), &r.staged); err != nil {
		return err
	}
	if err := os.Mkdir(r.dest, 0o700); err != nil {
		return err
	}
	byDir := map[string][]string{}
	for name := range r.staged {
		byDir[path.Dir(name)] = append(byDir[path.Dir(name)], name)
	}
	offered := stagedFiles{}
	for dir, names := range byDir {
		if err := r.moveSiblings(dir, names, offered); err != nil && !errors.Is(err, errNotRecyclable) {
			return err
		}
	}
	if len(offered) == 0 {
		return errNotRecyclable
	}
	if err := writeGob(filepath.Join(recycled, recycledOfferedName), offered); err != nil {
		return err
	}
	return os.Rename(r.dest, filepath.Join(recycled, recycledRootName))
}

// moveSiblings moves the unchanged files of one directory, and adds them to offered. The directory itself is not recycled,
// because a leftover process could have it open.
func (r *recycler) moveSiblings(dir string, names []string, offered stagedFiles) error {
	dest := filepath.Join(r.dest, dir)
	// If the task has moved a directory and left a link, the files are results under their new paths.
	for at := dir; at != "."; at = path.Dir(at) {
		if info, err := r.home.Lstat(at); err != nil || !info.IsDir() {
			return errNotRecyclable
		}
	}
	from, err := r.home.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer from.Close()
	if err := os.MkdirAll(dest, 0o700); err != nil {
		return err
	}
	to, err := os.Open(dest)
	if err != nil {
		return err
	}
	defer to.Close()
	for _, name := range names {
		if r.moveFile(int(from.Fd()), int(to.Fd()), name) == nil {
			offered[name] = r.staged[name]
		} else if err := os.RemoveAll(filepath.Join(r.dest, name)); err != nil { // the file was in use during its move
			return err
		}
	}
	return nil
}

// moveFile moves a file between two directories if the file is unchanged and no process has it open.
func (r *recycler) moveFile(fromDir, toDir int, name string) error {
	base := path.Base(name)
	var st unix.Stat_t
	// The first check keeps the agent from opening a device or a pipe.
	if unix.Fstatat(fromDir, base, &st, unix.AT_SYMLINK_NOFOLLOW) != nil || !r.isAsStaged(name, &st) {
		return errNotRecyclable
	}
	fd, err := unix.Openat(fromDir, base, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	// The kernel grants a write lease only if no other descriptor or mapping of the file exists.
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return err
	}
	if unix.Fstat(fd, &st) != nil || st.Ctim.Nano() != r.index.ChangedNS[name] {
		return errNotRecyclable
	}
	if err := unix.Renameat(fromDir, base, toDir, base); err != nil {
		return err
	}
	// A leftover process could have replaced, linked or opened the file before the rename.
	leasedInode := st.Ino
	err = unix.Fstatat(toDir, base, &st, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil || st.Ino != leasedInode || !r.isAsStaged(name, &st) {
		return errNotRecyclable
	}
	if lease, err := unix.FcntlInt(uintptr(fd), unix.F_GETLEASE, 0); err != nil || lease != unix.F_WRLCK {
		return errNotRecyclable
	}
	return nil
}

func (r *recycler) isAsStaged(name string, st *unix.Stat_t) bool {
	state := fileState{st.Size, st.Mtim.Nano()}
	staged := fileState{r.staged[name].Size, r.staged[name].ModifiedNS}
	return st.Nlink == 1 && state == staged && r.index.isUnchanged(name, state, fileIdentity{st.Mode, st.Ino})
}
