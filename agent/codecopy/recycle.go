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

	"llmos/agent/recordfile"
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
	err = recordfile.ReadGob(filepath.Join(recycled, recycledOfferedName), &offered)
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
	return isCurrent, recordfile.WriteGob(filepath.Join(recycled, recycledStagedName), staged)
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

// recycler moves files from a working directory into a directory of recycled code. It recycles no directory, because a leftover
// process could have the directory open.
type recycler struct {
	index           *index
	staged, offered stagedFiles
	dir             string
	err             error // makes the directory unusable
}

// newRecycler returns a recycler for the finished task in taskDir. It takes no files if the task's code is not recycled.
func newRecycler(taskDir string, x *index) *recycler {
	r := &recycler{index: x, offered: stagedFiles{}}
	if r.dir, r.err = os.Readlink(RecycledCodeLink(taskDir)); r.err == nil {
		r.err = recordfile.ReadGob(filepath.Join(r.dir, recycledStagedName), &r.staged)
	}
	return r
}

// take moves a regular file out of its open directory, if the file is as it was staged. It reports whether the file has moved.
func (r *recycler) take(from *os.File, name string) bool {
	if _, isStaged := r.staged[name]; !isStaged || r.err != nil {
		return false
	}
	dest := filepath.Join(r.dir, recycledPartialName, name)
	if r.err = os.MkdirAll(filepath.Dir(dest), 0o700); r.err != nil {
		return false
	}
	if r.moveFile(int(from.Fd()), name, dest) != nil {
		r.err = os.RemoveAll(dest) // the file can have been in use during its move
		return false
	}
	r.offered[name] = r.staged[name]
	return true
}

// finish offers the files to the next task. After an error, the next task copies its code.
func (r *recycler) finish(taskDir string) {
	if r.err == nil && len(r.offered) > 0 && recordfile.WriteGob(filepath.Join(r.dir, recycledOfferedName), r.offered) == nil {
		_ = os.Rename(filepath.Join(r.dir, recycledPartialName), filepath.Join(r.dir, recycledRootName))
	}
	_ = os.Remove(RecycledCodeLink(taskDir))
}

// moveFile moves a file to dest if the file is unchanged and no process has it open.
func (r *recycler) moveFile(fromDir int, name, dest string) error {
	base := path.Base(name)
	fd, err := unix.Openat(fromDir, base, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	// The kernel grants a write lease only if no other descriptor or mapping of the file exists.
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return err
	}
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || st.Ctim.Nano() != r.index.ChangedNS[name] || !r.isAsStaged(name, &st) {
		return errNotRecyclable
	}
	if err := unix.Renameat(fromDir, base, unix.AT_FDCWD, dest); err != nil {
		return err
	}
	// A leftover process could have replaced, linked or opened the file before the rename.
	leasedInode := st.Ino
	err = unix.Lstat(dest, &st)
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
