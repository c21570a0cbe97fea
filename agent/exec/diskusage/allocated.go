package diskusage

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/agent/taskfs"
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
// links counts once. The rules of WalkTaskDir apply.
func AllocatedBytes(dirs []string, pids []int) (int64, error) {
	c := blockCounter{seenInodes: map[uint64]bool{}}
	var first error
	for _, path := range dirs {
		if err := WalkTaskDir(path, c.addEntry); first == nil {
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

func (c *blockCounter) addEntry(e *taskfs.Entry) error {
	if e.Depth == 0 {
		c.device = e.Stat.Dev
	}
	c.addFile(&e.Stat)
	if e.IsDir() && e.Depth > MaxDepth {
		return ErrTooDeep
	}
	return nil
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
