package save

import (
	"bytes"
	"encoding/json"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file finds the paths in an ended task's private directory that its checkpoints contain. It
// uses only records on disk, because the agent can restart between a save and the task's end.

// storedEntriesFile is in a task's record directory, and has one storedEntry per line.
const storedEntriesFile = "checkpoint-entries"

// Limits of the search. Paths beyond the limits count as not stored.
const (
	maxSearchDepth = 64
	maxSearchNames = 2_000_000 // in one directory
)

// storedEntry records that a single entry was stored as a checkpoint.
type storedEntry struct {
	Path    string    `json:"path"` // relative to the task's private directory
	Written time.Time `json:"written"`
}

// recordStoredEntry records that the cluster has the entry at the saver path p, as it was last
// written at the given time. It ignores an entry outside the task's private directory.
func (sv *Saver) recordStoredEntry(p string, written time.Time) {
	name, isInHome := strings.CutPrefix(p, homePathPrefix)
	if strings.HasPrefix(p, memoryPathPrefix) || !isInHome && sv.homeDir != "" {
		return
	}
	file := filepath.Join(sv.manager.Site().RecordDir(sv.taskID), storedEntriesFile)
	if err := appendJSONLine(file, storedEntry{Path: name, Written: written}); err != nil {
		sv.manager.Log().Warn("failed to record a stored checkpoint; its files will also count as written files", "task", sv.taskID, "error", err)
	}
}

// recordTreeSaves records the saves of the tree as single entries. The files next to them are not
// recorded, because the checkpoints after a fallback lack those files.
func (sv *Saver) recordTreeSaves() {
	for _, e := range sv.tree.Index.Entries {
		if e.Kind == savetree.Save {
			sv.recordStoredEntry(path.Join(sv.scanDir, e.Path), time.Unix(0, e.Written))
		}
	}
	for name := range sv.tree.Dropped {
		sv.recordStoredEntry(path.Join(sv.scanDir, name), sv.manager.Now())
	}
}

func appendJSONLine(file string, value any) error {
	out, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	if err := json.NewEncoder(out).Encode(value); err != nil {
		return err
	}
	return out.Close()
}

// storedSavePaths returns the paths in an ended task's private directory that the task has stored
// or restored as checkpoints, and has not changed since. The result includes the older saves that
// checkpoint.keep discards. A directory stands for all of its files.
func (res *Results) storedSavePaths(a *pb.Assignment) (paths []string) {
	if a.GetCheckpoint() == nil {
		return nil
	}
	homeDir := exec.HomeDir(res.manager.Site().TaskDir(a.GetTask().GetId()))
	home, err := res.manager.Task(a).Open(homeDir)
	if err != nil {
		return nil
	}
	defer home.Close()
	base, dir := res.manager.Task(a).LocateCheckpointDir()
	for name, written := range res.readStoredEntries(a, dir) {
		entry, exists := checkpoint.ScanEntry(home, name, checkpoint.Fingerprint{})
		if exists && !entry.WriteTime.After(written) {
			paths = append(paths, name)
		}
	}
	if base != homeDir {
		return paths
	}
	if info, err := home.Lstat(dir); err == nil && info.Mode()&fs.ModeSymlink != 0 {
		return append(paths, dir) // the link to an in-memory directory is valid only for this task
	}
	search := treeSearch{home: home, dir: dir, tracker: res.readLastTracker(a)}
	inTree, isComplete := search.visit(".", maxSearchDepth)
	if isComplete && dir != "." {
		return append(paths, dir)
	}
	return append(paths, inTree...)
}

// readStoredEntries returns the single entries that a task has stored or restored, each with the
// time of the last write that the checkpoint includes. dir is the checkpoint directory.
func (res *Results) readStoredEntries(a *pb.Assignment, dir string) map[string]time.Time {
	id := a.GetTask().GetId()
	entries := map[string]time.Time{}
	if resumed := a.GetResume().GetCheckpoint(); resumed.GetName() != "" && resumed.GetTree() == nil {
		entries[path.Join(dir, resumed.Name)] = res.manager.Site().PreparedAt(id)
		entries[path.Join(dir, taskdir.AccelerateDirName, resumed.Name)] = res.manager.Site().PreparedAt(id)
	}
	lines, _ := os.ReadFile(filepath.Join(res.manager.Site().RecordDir(id), storedEntriesFile))
	for line := range bytes.Lines(lines) {
		var e storedEntry
		if json.Unmarshal(line, &e) == nil { // a crash can leave a partial line
			entries[e.Path] = e.Written
		}
	}
	return entries
}

// readLastTracker returns the tracker of a task's latest tree. The tracker is empty if the task has
// no readable record.
func (res *Results) readLastTracker(a *pb.Assignment) *checkpoint.TreeTracker {
	task := res.manager.Task(a)
	state, _ := os.ReadFile(task.TrackerPath()) // an empty state does not load
	tracker, err := task.DecodeTracker(state)
	if err != nil {
		return task.NewTracker(res.manager.Now())
	}
	return tracker
}

// treeSearch compares a checkpoint directory with its tracker.
type treeSearch struct {
	home    *taskfs.Dir
	dir     string // the checkpoint directory, relative to home
	tracker *checkpoint.TreeTracker
}

// visit returns the paths below the directory name that the tracker covers, and reports whether
// those paths are the whole content. name is relative to s.dir, and the results to s.home.
func (s treeSearch) visit(name string, depth int) (paths []string, isComplete bool) {
	children, err := chunk.ReadDirNames(s.home, path.Join(s.dir, name), maxSearchNames)
	isComplete = err == nil && len(children) < maxSearchNames
	for _, child := range children {
		stored, isStored := s.visitEntry(path.Join(name, child), depth)
		paths = append(paths, stored...)
		isComplete = isComplete && isStored
	}
	return paths, isComplete
}

func (s treeSearch) visitEntry(name string, depth int) (paths []string, isStored bool) {
	inHome := path.Join(s.dir, name)
	info, err := s.home.Lstat(inHome)
	switch {
	case err != nil:
		return nil, false
	case s.tracker.Covers(name, info):
		return []string{inHome}, true
	case !info.IsDir() || depth == 0:
		return nil, false
	}
	paths, isComplete := s.visit(name, depth-1)
	if isComplete && len(paths) > 0 {
		return []string{inHome}, true
	}
	return paths, false
}
