package exec

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// The times for which a retained working directory stays even if the disk is nearly full.
const (
	// MaxWorkdirProtection applies after RetainWorkdir.
	MaxWorkdirProtection   = 7 * 24 * time.Hour
	writtenFilesProtection = 24 * time.Hour
)

// storedMarkerFile marks a task whose written files are all stored in the cluster.
const storedMarkerFile = "stored"

// retainMarkerFile marks a task whose working directory must be kept.
const retainMarkerFile = "held"

// unstoredMarkerFile marks a task with written files that no other node has.
const unstoredMarkerFile = "unstored"

// partsMarkerFile marks a task with parts of merged outputs that no artifact is known to have. The file contains
// the task's ID, because a directory of reused processes has another name.
const partsMarkerFile = "parts"

// supersededMarkerFile replaces partsMarkerFile when a later attempt has published the outputs.
const supersededMarkerFile = "superseded"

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

// MarkOutputParts records that the working directory of the task in dir has the only lasting copy of the task's
// parts of merged outputs.
func MarkOutputParts(dir, taskID string) error {
	return writeMarker(dir, partsMarkerFile, taskID)
}

// OutputPartsOwner returns the task ID that was passed to MarkOutputParts, or "".
func OutputPartsOwner(dir string) string {
	id, _ := os.ReadFile(filepath.Join(dir, partsMarkerFile))
	return string(id)
}

// UnmarkOutputParts undoes MarkOutputParts.
func UnmarkOutputParts(dir string) error {
	return os.RemoveAll(filepath.Join(dir, partsMarkerFile))
}

// SupersedeOutputParts records that a later attempt has published the outputs. The parts of the task in dir
// remain results, but no longer count as unstored.
func SupersedeOutputParts(dir string) error {
	if !hasMarker(dir, partsMarkerFile) {
		return nil
	}
	return os.Rename(filepath.Join(dir, partsMarkerFile), filepath.Join(dir, supersededMarkerFile))
}

// hasOutputParts reports whether the task in dir has parts that no output is known to include.
func hasOutputParts(dir string) bool {
	return hasMarker(dir, partsMarkerFile) || hasMarker(dir, supersededMarkerFile)
}

func hasMarker(dir, name string) bool {
	_, err := os.Stat(filepath.Join(dir, name))
	return err == nil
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
// MarkUnstoredFiles, or has unmerged parts of outputs. The files of a partial step do not count.
func HasUnstoredFiles(dir string) bool {
	if info, err := os.Stat(filepath.Join(dir, retainMarkerFile)); err == nil && info.Size() == 0 {
		return true
	}
	return hasMarker(dir, unstoredMarkerFile) || hasMarker(dir, partsMarkerFile) || hasFallbackMarker(dir)
}

// MarkFilesStored records that the cluster has stored all written files of the task in dir, apart from those
// of MarkOutputParts.
func MarkFilesStored(dir string) error {
	return os.WriteFile(filepath.Join(dir, storedMarkerFile), nil, 0o600)
}

// HasOnlyStoredFiles reports whether the working directory of the task in dir is known to be a mere copy.
func HasOnlyStoredFiles(dir string) bool {
	mark, _ := os.ReadFile(filepath.Join(dir, retainMarkerFile))
	return string(mark) == storedFilesMark && !HasUnstoredFiles(dir) && !hasOutputParts(dir)
}

// RetainWorkdir marks the working directory of the task in dir to be kept after the task exits.
func RetainWorkdir(dir string) error {
	return writeMarker(dir, retainMarkerFile, "")
}

// IsWorkdirRetained reports whether the working directory of the task in dir must be kept.
func IsWorkdirRetained(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, retainMarkerFile))
	return err == nil || hasFallbackMarker(dir)
}

// WorkdirRetainedSince returns the end of the task in dir, if its working directory is retained. If
// the exit record is unreadable, the time of RetainWorkdir counts.
func WorkdirRetainedSince(dir string) (since time.Time, isRetained bool) {
	info, err := os.Stat(filepath.Join(dir, retainMarkerFile))
	if err != nil && hasFallbackMarker(dir) {
		info, err = os.Stat(dir)
	}
	if err != nil {
		return time.Time{}, false
	}
	if exit, err := ReadExit(dir); err == nil && exit != nil && exit.EndedMS > 0 {
		return time.UnixMilli(exit.EndedMS), true
	}
	return info.ModTime(), true
}

// The contents of retainMarkerFile after RetainWrittenFiles.
const (
	writtenFilesMark = "written files"
	scratchFilesMark = "scratch"
	storedFilesMark  = "stored files"
)

// RetainWrittenFiles is like RetainWorkdir, but with a shorter MinWorkdirRetention, which is 0 for
// scratch files and after MarkFilesStored. It does not weaken an earlier RetainWorkdir.
func RetainWrittenFiles(dir string, scratch bool) error {
	if IsWorkdirRetained(dir) {
		return nil
	}
	mark := writtenFilesMark
	if _, err := os.Stat(filepath.Join(dir, storedMarkerFile)); err == nil {
		mark = storedFilesMark
	} else if scratch {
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

// MinWorkdirRetention returns how long the retained working directory of the task in dir stays, even if the
// disk is nearly full.
func MinWorkdirRetention(dir string) time.Duration {
	mark, _ := os.ReadFile(filepath.Join(dir, retainMarkerFile)) // an unreadable marker gets the longest time
	switch string(mark) {
	case scratchFilesMark, storedFilesMark:
		if hasOutputParts(dir) {
			return writtenFilesProtection
		}
		return 0
	case writtenFilesMark:
		return writtenFilesProtection
	}
	return MaxWorkdirProtection
}

// ReleaseWorkdir ends the retention of the working directory of the task in dir.
func ReleaseWorkdir(dir string) error {
	if err := os.Remove(filepath.Join(dir, retainMarkerFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	info, err := os.Stat(dir)
	if err != nil || info.Mode()&os.ModeSticky == 0 {
		return err
	}
	return os.Chmod(dir, info.Mode()&^os.ModeSticky)
}

// DeleteWorkdir deletes the retained working directory of the finished task in dir.
func DeleteWorkdir(dir string) error {
	if err := ReleaseWorkdir(dir); err != nil {
		return err
	}
	return PruneTaskDir(dir)
}
