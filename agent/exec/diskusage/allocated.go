package diskusage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// Limits and units of a directory scan.
const (
	MaxDepth            = 512     // maximum directory nesting
	maxTrackedHardLinks = 100_000 // maximum number of hard-linked or deleted inodes remembered in one scan
	blockBytes          = 512     // unit of st_blocks
)

// ErrTooDeep is returned when directories are nested deeper than MaxDepth. Files below that depth
// cannot be counted.
var ErrTooDeep = fmt.Errorf("the task's private directory is nested more than %d levels deep", MaxDepth)

// AllocatedBytes returns the disk space allocated to all files under dirs. The total includes files
// that were deleted from dirs but are still open in a process in pids. A file with several hard
// links counts once. Other file systems mounted under dirs are excluded.
func AllocatedBytes(dirs []string, pids []int) (int64, error) {
	c := blockCounter{seenInodes: map[uint64]bool{}}
	var first error
	for _, path := range dirs {
		fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil {
			c.device = st.Dev
			c.addFile(&st)
		}
		if err := c.addDir(os.NewFile(uintptr(fd), path), 0); err != nil && first == nil {
			first = err
		}
	}
	for _, pid := range pids {
		c.addDeletedOpenFiles(pid, dirs)
	}
	return c.sum, first
}

// blockCounter accumulates the result of one AllocatedBytes call.
type blockCounter struct {
	device     uint64
	sum        int64
	seenInodes map[uint64]bool // counted inodes that the scan may encounter again
}

func (c *blockCounter) addFile(st *unix.Stat_t) {
	if st.Dev != c.device || c.seenInodes[st.Ino] {
		return
	}
	if (st.Nlink > 1 || st.Nlink == 0) && st.Mode&unix.S_IFMT != unix.S_IFDIR && len(c.seenInodes) < maxTrackedHardLinks {
		c.seenInodes[st.Ino] = true
	}
	c.sum += st.Blocks * blockBytes
}

// addDir recursively counts the contents of the open directory f, and closes f. Files deleted
// during the scan are skipped.
func (c *blockCounter) addDir(f *os.File, depth int) error {
	defer f.Close()
	if depth > MaxDepth {
		return ErrTooDeep
	}
	const batch = 512
	for {
		names, err := f.Readdirnames(batch)
		for _, name := range names {
			var st unix.Stat_t
			if unix.Fstatat(int(f.Fd()), name, &st, unix.AT_SYMLINK_NOFOLLOW) != nil {
				continue
			}
			c.addFile(&st)
			if st.Mode&unix.S_IFMT != unix.S_IFDIR || st.Dev != c.device {
				continue
			}
			fd, err := unix.Openat(int(f.Fd()), name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
			if err != nil {
				continue
			}
			if err := c.addDir(os.NewFile(uintptr(fd), name), depth+1); err != nil {
				return err
			}
		}
		if err != nil && !errors.Is(err, io.EOF) || len(names) == 0 {
			return nil
		}
	}
}

// addDeletedOpenFiles counts the files that were deleted from dirs but are still open in process
// pid.
func (c *blockCounter) addDeletedOpenFiles(pid int, dirs []string) {
	dir := procfs.Dir(pid) + "/fd"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return
	}
	for _, e := range entries {
		target, err := os.Readlink(filepath.Join(dir, e.Name()))
		if err != nil || !strings.HasSuffix(target, " (deleted)") {
			continue
		}
		for _, path := range dirs {
			var st unix.Stat_t
			if strings.HasPrefix(target, path+"/") && unix.Stat(filepath.Join(dir, e.Name()), &st) == nil && st.Nlink == 0 {
				c.addFile(&st)
			}
		}
	}
}
