package codecopy

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/transport/chunk"
)

// This file moves the unchanged code files of a finished task into a directory of recycled code,
// from which one later task takes them. See "Uploaded code" in agent/content/DESIGN.md.

const (
	recycledLinkName = "code.spare" // in a task directory; links to the task's recycled code

	// Entries of a directory of recycled code.
	recycledRootName    = "root" // the files; exists once it is complete
	recycledPartialName = "partial"
	recycledStagedName  = "staged"  // the stagedCode
	recycledOfferedName = "offered" // the chunk.Parts in the root

	maxClockTick = 20 * time.Millisecond // upper bound on the resolution of file times
)

var errNotRecyclable = errors.New("the file has changed or is in use")

// stagedCode describes the files that came from a snapshot.
type stagedCode struct {
	Parts      chunk.Parts
	ModifiedNS int64 // of every file; a file with another time was not staged, or has changed
}

// RecycledCodeLink returns a path that exists for as long as the task in taskDir may write to its
// directory of recycled code.
func RecycledCodeLink(taskDir string) string { return filepath.Join(taskDir, recycledLinkName) }

// OfferRecycledCode returns the files in a directory of recycled code, which can be empty.
func OfferRecycledCode(recycled string) *chunk.Recycling {
	r := &chunk.Recycling{Dir: filepath.Join(recycled, recycledRootName)}
	if readGob(filepath.Join(recycled, recycledOfferedName), &r.Offered) != nil {
		r.Offered = nil
	}
	return r
}

// ClearRecycledCode deletes the files that remain in a directory of recycled code after
// OfferRecycledCode.
func ClearRecycledCode(recycled string) error {
	for _, name := range []string{recycledOfferedName, recycledStagedName, recycledRootName} {
		if err := os.RemoveAll(filepath.Join(recycled, name)); err != nil {
			return err
		}
	}
	return nil
}

// RecordStaged records in the cleared directory recycled that the directory staged consists of
// parts. It gives all files a recent modification time, so that build tools treat recycled files
// like new copies.
func RecordStaged(recycled, staged string, parts chunk.Parts) error {
	dir, err := os.Open(staged)
	if err != nil {
		return err
	}
	defer dir.Close()
	code := stagedCode{Parts: parts, ModifiedNS: time.Now().Add(-maxClockTick).UnixNano()}
	modified := unix.NsecToTimespec(code.ModifiedNS)
	times := []unix.Timespec{modified, modified}
	for _, entries := range parts {
		for _, e := range entries {
			if !e.IsRegular() {
				continue
			}
			if err := unix.UtimesNanoAt(int(dir.Fd()), pathInHome(e), times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
				return &fs.PathError{Op: "set the times of", Path: e.Path, Err: err}
			}
		}
	}
	return writeGob(filepath.Join(recycled, recycledStagedName), code)
}

func pathInHome(e chunk.PartEntry) string {
	if _, name, isNested := strings.Cut(e.Path, "/"); isNested {
		return name
	}
	return e.Path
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
	index *index
	code  stagedCode
	home  *os.Root
	dest  string
}

// recycle moves the unchanged parts of a finished task's code into the task's directory of recycled
// code. After an error, that directory stays incomplete and is never used.
func recycle(taskDir string, home *os.Root, x *index) error {
	recycled, err := os.Readlink(RecycledCodeLink(taskDir))
	if err != nil {
		return err
	}
	defer os.Remove(RecycledCodeLink(taskDir))
	r := recycler{index: x, home: home, dest: filepath.Join(recycled, recycledPartialName)}
	if err := readGob(filepath.Join(recycled, recycledStagedName), &r.code); err != nil {
		return err
	}
	if err := os.Mkdir(r.dest, 0o700); err != nil {
		return err
	}
	for key, entries := range r.code.Parts {
		if r.movePart(entries) == nil {
			continue
		}
		delete(r.code.Parts, key)
		if err := chunk.RemovePart(r.dest, entries); err != nil {
			return err
		}
	}
	if len(r.code.Parts) == 0 {
		return errNotRecyclable
	}
	if err := writeGob(filepath.Join(recycled, recycledOfferedName), r.code.Parts); err != nil {
		return err
	}
	return os.Rename(r.dest, filepath.Join(recycled, recycledRootName))
}

func (r *recycler) movePart(entries []chunk.PartEntry) error {
	byDir := map[string][]chunk.PartEntry{}
	for _, e := range entries {
		if e.IsRegular() {
			dir := path.Dir(e.Path)
			byDir[dir] = append(byDir[dir], e)
		}
	}
	for dir, files := range byDir {
		if err := r.moveSiblings(filepath.Join(r.dest, dir), files); err != nil {
			return err
		}
	}
	return nil
}

// moveSiblings moves files of one directory into dest. The directory itself is not recycled, because a
// leftover process could have it open.
func (r *recycler) moveSiblings(dest string, files []chunk.PartEntry) error {
	dir := path.Dir(pathInHome(files[0]))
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
	for _, e := range files {
		if err := r.moveFile(int(from.Fd()), int(to.Fd()), pathInHome(e)); err != nil {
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
	return st.Nlink == 1 && state.ModifiedNS == r.code.ModifiedNS && r.index.isUnchanged(name, state, fileIdentity{st.Mode, st.Ino})
}
