package exec

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// WorkdirRetention is how long a finished task's working directory is kept if the task's results
// could not be stored elsewhere.
const WorkdirRetention = 7 * 24 * time.Hour

// retainMarkerFile marks a task whose working directory must be kept.
const retainMarkerFile = "held"

// unstoredMarkerFile marks a task with written files that no other node has.
const unstoredMarkerFile = "unstored"

// PendingSavesFile lists the files of a finished task that only a partial step includes.
const PendingSavesFile = "pending"

// lostPathsFile lists the paths of a finished task's working directory whose data the node lacks.
const lostPathsFile = "lost"

// maxLostPaths limits the paths in lostPathsFile.
const maxLostPaths = 16

// ShippedFile lists the nodes that have the whole log of a finished task.
const ShippedFile = "shipped"

// writeMarker creates a marker file in the task directory dir. A full disk can prevent that.
// writeMarker then sets the directory's sticky bit, which needs no space and counts as RetainWorkdir.
func writeMarker(dir, name, content string) error {
	writeErr := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600)
	if writeErr == nil {
		return nil
	}
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	if err := os.Chmod(dir, info.Mode()|os.ModeSticky); err != nil {
		return errors.Join(writeErr, err)
	}
	return nil
}

// hasFallbackMarker reports whether writeMarker has set the sticky bit of dir.
func hasFallbackMarker(dir string) bool {
	var st unix.Stat_t
	return unix.Stat(dir, &st) == nil && st.Mode&unix.S_ISVTX != 0
}

// MarkUnstoredFiles records that some written files of the task in dir exist only in that directory.
func MarkUnstoredFiles(dir string) error {
	return writeMarker(dir, unstoredMarkerFile, "")
}

// MarkLostPaths records that the working directory of the task in dir lacks files at the given paths.
func MarkLostPaths(dir string, paths []string) error {
	if len(paths) == 0 {
		return nil
	}
	return writeMarker(dir, lostPathsFile, strings.Join(paths[:min(len(paths), maxLostPaths)], "\x00"))
}

// LostPaths returns the first few paths that were passed to MarkLostPaths.
func LostPaths(dir string) []string {
	list, err := os.ReadFile(filepath.Join(dir, lostPathsFile))
	if err != nil {
		return nil
	}
	return strings.Split(string(list), "\x00")
}

// HasUnstoredFiles reports whether the retained task in dir had a call of RetainWorkdir or
// MarkUnstoredFiles. The files of a partial step do not count.
func HasUnstoredFiles(dir string) bool {
	if info, err := os.Stat(filepath.Join(dir, retainMarkerFile)); err == nil && info.Size() == 0 {
		return true
	}
	_, err := os.Stat(filepath.Join(dir, unstoredMarkerFile))
	return err == nil || hasFallbackMarker(dir)
}

// RetainWorkdir marks the working directory of the task in dir to be kept for WorkdirRetention
// after the task exits.
func RetainWorkdir(dir string) error {
	return writeMarker(dir, retainMarkerFile, "")
}

// IsWorkdirRetained reports whether the working directory of the task in dir must still be kept. If
// the exit record is unreadable, the retention period starts at the time of RetainWorkdir.
func IsWorkdirRetained(dir string, now time.Time) bool {
	info, err := os.Stat(filepath.Join(dir, retainMarkerFile))
	if err != nil && hasFallbackMarker(dir) {
		info, err = os.Stat(dir)
	}
	if err != nil {
		return false
	}
	from := info.ModTime()
	if exit, err := ReadExit(dir); err == nil && exit != nil && exit.EndedMS > 0 {
		from = time.UnixMilli(exit.EndedMS)
	}
	return now.Before(from.Add(WorkdirRetention))
}

// The contents of retainMarkerFile after RetainWrittenFiles.
const (
	writtenFilesMark = "written files"
	scratchFilesMark = "scratch"
)

// RetainWrittenFiles is like RetainWorkdir, but lets ReleaseWrittenFiles end the retention early. For
// scratch files, ReleaseScratchFiles can do so too. It does not weaken an earlier RetainWorkdir.
func RetainWrittenFiles(dir string, scratch bool) error {
	if IsWorkdirRetained(dir, time.Now()) {
		return nil
	}
	mark := writtenFilesMark
	if scratch {
		mark = scratchFilesMark
	}
	return writeMarker(dir, retainMarkerFile, mark)
}

// RetainsOnlyWrittenFiles reports whether the task in dir had a call of RetainWrittenFiles, and none of
// RetainWorkdir.
func RetainsOnlyWrittenFiles(dir string) bool {
	info, err := os.Stat(filepath.Join(dir, retainMarkerFile))
	return err == nil && info.Size() > 0
}

// ReleaseScratchFiles undoes a RetainWrittenFiles for scratch files, and reports whether it did so.
func ReleaseScratchFiles(dir string) bool {
	marker := filepath.Join(dir, retainMarkerFile)
	mark, _ := os.ReadFile(marker)
	return string(mark) == scratchFilesMark && os.Remove(marker) == nil
}

// ReleaseWrittenFiles undoes a RetainWrittenFiles from before the given time, and reports whether it
// did so.
func ReleaseWrittenFiles(dir string, before time.Time) bool {
	marker := filepath.Join(dir, retainMarkerFile)
	info, err := os.Stat(marker)
	return err == nil && info.Size() > 0 && info.ModTime().Before(before) && os.Remove(marker) == nil
}
