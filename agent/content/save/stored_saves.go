package save

import (
	"bytes"
	"encoding/json"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file finds the paths in an ended task's private directory that its checkpoints contain. It
// uses only records on disk, because the agent can restart between a save and the task's end.
//
// A node deletes a task's file only if a usable step or a version contains the file, or if the file's
// retention has ended. A partial step does not count.

// storedEntriesFile is in a task's record directory, and has one storedEntry per line.
const storedEntriesFile = "checkpoint-entries"

// Limits of the search. Paths beyond the limits count as not stored.
const (
	maxSearchDepth = 64
	maxSearchNames = 2_000_000 // in one directory
)

// storedEntry records that a single entry was stored as a checkpoint.
type storedEntry struct {
	Path     string           `json:"path"` // relative to the task's private directory, or to its tmpfs directory
	InMemory bool             `json:"in_memory,omitempty"`
	Written  time.Time        `json:"written"`
	Since    content.Progress `json:"since,omitzero"`
}

// recordStoredEntry records that the checkpoint ref has the entry at the saver path p, as it was last
// written at the given time. It ignores an entry in a working directory that the job has named.
func (sv *Saver) recordStoredEntry(p string, written time.Time, ref checkpoint.Ref) {
	entry := storedEntry{Written: written, Since: content.ProgressOf(ref)}
	if entry.Path, entry.InMemory = strings.CutPrefix(p, memoryPathPrefix); !entry.InMemory {
		var isInHome bool
		if entry.Path, isInHome = strings.CutPrefix(p, homePathPrefix); !isInHome && sv.homeDir != "" {
			return
		}
	}
	file := filepath.Join(sv.manager.Site().RecordDir(sv.taskID), storedEntriesFile)
	if err := appendJSONLine(file, entry); err != nil {
		sv.manager.Log().Warn("failed to record a stored checkpoint; its files will also count as written files", "task", sv.taskID, "error", err)
	}
}

// recordTreeSaves records the saves of the tree as single entries. The files next to them are not
// recorded, because the checkpoints after a fallback lack those files.
func (sv *Saver) recordTreeSaves() {
	for _, e := range sv.tree.Index.Entries {
		if e.Kind == savetree.Save {
			sv.recordStoredEntry(path.Join(sv.scanDir, e.Path), time.Unix(0, e.Written), sv.newest)
		}
	}
	for name := range sv.tree.Dropped {
		sv.recordStoredEntry(path.Join(sv.scanDir, name), sv.manager.Now(), sv.newest)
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

// savedPaths lists the paths in an ended task's private directory that the task has stored or restored as
// checkpoints, and has not changed since. The lists include the older saves that checkpoint.keep discards.
// A directory stands for all of its files.
type savedPaths struct {
	all      []string
	usable   []string         // those that a usable step includes, or has included
	restored []string         // those that the task did not write
	needs    content.Progress // with a usable step from here on, all paths are usable
	reached  content.Progress

	// The checkpoint directory, if it is a link to the tmpfs. The paths below the link are in memory.
	memoryLink string
	tracker    *checkpoint.TreeTracker
}

func (s *savedPaths) isPending() bool { return !s.reached.Includes(s.needs) }

// add records a path that the task's checkpoints have contained since the given position.
func (s *savedPaths) add(name string, since content.Progress) {
	s.all = append(s.all, name)
	s.needs = s.needs.Max(since)
	if s.reached.Includes(since) {
		s.usable = append(s.usable, name)
	}
	if since == (content.Progress{}) {
		s.restored = append(s.restored, name)
	}
}

// findSavedPaths compares the private directory of an ended task with its checkpoints. A path that it
// cannot examine counts as not stored.
func (res *Results) findSavedPaths(a *pb.Assignment) (saves savedPaths) {
	if a.GetCheckpoint() == nil {
		return saves
	}
	task := res.manager.Task(a)
	homeDir := exec.HomeDir(task.Site.TaskDir(a.GetTask().GetId()))
	home, err := task.Open(homeDir)
	if err != nil {
		return saves
	}
	defer home.Close()
	saves.reached = res.usableProgress(a)
	saves.tracker = res.readLastTracker(a)
	base, dir := task.LocateCheckpointDir()
	search := treeSearch{root: home, dir: dir, shownAs: dir, tracker: saves.tracker, reached: saves.reached}
	if memory, link := openLinkedMemoryDir(task, home, dir); memory != nil {
		defer memory.Close()
		dir = link
		saves.memoryLink = link
		search.shownAs = link
		search.root = memory
		search.dir = checkpoint.SavesDirName
	}
	for _, e := range res.readStoredEntries(a, search.dir, saves.memoryLink != "") {
		root, name := home, e.Path
		if e.InMemory {
			root = search.root
			name = dir + strings.TrimPrefix(e.Path, checkpoint.SavesDirName)
		}
		entry, exists := checkpoint.ScanEntry(root, e.Path, checkpoint.Fingerprint{})
		if exists && !entry.WriteTime.After(e.Written) {
			saves.add(name, e.Since)
		}
	}
	if base != homeDir {
		return saves
	}
	found, isUniform := search.visit(".", maxSearchDepth)
	if isUniform && dir != "." && len(found) > 0 {
		found = []savedPath{{name: dir, since: latestOf(found)}}
	}
	for _, p := range found {
		saves.add(p.name, content.Progress{Revision: p.since})
	}
	if !saves.tracker.HasOnDemandFiles {
		addUntrackedOnDemandFiles(task, home, dir, &saves)
	}
	return saves
}

// usableProgress returns the latest checkpoint of a task that a usable step includes.
func (res *Results) usableProgress(a *pb.Assignment) content.Progress {
	if a.GetAttempt().GetWorldSize() <= 1 { // each checkpoint is a step
		return content.Progress{Revision: 1<<32 - 1, SavedMS: 1<<63 - 1}
	}
	return res.manager.UsableProgress()[taskdir.Key(a)]
}

// addUntrackedOnDemandFiles finds the unchanged on-demand files without the tracker, which a power failure
// can erase.
func addUntrackedOnDemandFiles(task taskdir.Task, home *taskfs.Dir, dir string, saves *savedPaths) {
	spec, err := task.Mount().Load()
	if err != nil {
		return
	}
	for _, f := range spec.Files {
		name := path.Join(dir, f.Path)
		if info, err := home.Lstat(name); err == nil && info.Size() == f.Size && info.ModTime().UnixNano() == f.Modified {
			saves.add(name, content.Progress{})
		}
	}
}

// readStoredEntries returns the latest record of each single entry that a task has stored or restored. dir
// is the checkpoint directory, relative to the tmpfs directory if inMemory is true.
func (res *Results) readStoredEntries(a *pb.Assignment, dir string, inMemory bool) map[string]storedEntry {
	id := a.GetTask().GetId()
	entries := map[string]storedEntry{}
	if resumed := a.GetResume().GetCheckpoint(); resumed.GetName() != "" && resumed.GetTree() == nil {
		for _, name := range []string{path.Join(dir, resumed.Name), path.Join(dir, taskdir.AccelerateDirName, resumed.Name)} {
			entries[name] = storedEntry{Path: name, InMemory: inMemory, Written: res.manager.Site().PreparedAt(id)}
		}
	}
	lines, _ := os.ReadFile(filepath.Join(res.manager.Site().RecordDir(id), storedEntriesFile))
	for line := range bytes.Lines(lines) {
		var e storedEntry
		isValid := json.Unmarshal(line, &e) == nil // a crash can leave a partial line
		if isValid && (inMemory || !e.InMemory) {
			entries[e.Path] = e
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
	root    *taskfs.Dir
	dir     string // the checkpoint directory, relative to root
	shownAs string // the checkpoint directory, relative to the task's private directory
	tracker *checkpoint.TreeTracker
	reached content.Progress
}

// savedPath is a path of the private directory that the task's parts have had since a revision.
type savedPath struct {
	name  string
	since uint32
}

func latestOf(paths []savedPath) (since uint32) {
	for _, p := range paths {
		since = max(since, p.since)
	}
	return since
}

// isSameClass reports whether two paths are both restored, both usable or both pending.
func (s treeSearch) isSameClass(a, b savedPath) bool {
	return (a.since == 0) == (b.since == 0) && (a.since <= s.reached.Revision) == (b.since <= s.reached.Revision)
}

// visit returns the paths below the directory name that the tracker has stored. isUniform is true if those
// paths are the whole content, and are of one class. name is relative to s.dir.
func (s treeSearch) visit(name string, depth int) (paths []savedPath, isUniform bool) {
	children, err := chunk.ReadDirNames(s.root, path.Join(s.dir, name), maxSearchNames)
	isUniform = err == nil && len(children) < maxSearchNames
	for _, child := range children {
		stored, isWhole := s.visitEntry(path.Join(name, child), depth)
		paths = append(paths, stored...)
		isUniform = isUniform && isWhole && s.isSameClass(paths[0], stored[0])
	}
	return paths, isUniform
}

func (s treeSearch) visitEntry(name string, depth int) (paths []savedPath, isWhole bool) {
	info, err := s.root.Lstat(path.Join(s.dir, name))
	if err != nil {
		return nil, false
	}
	shown := path.Join(s.shownAs, name)
	if since, isStored := s.tracker.StoredSince(name, info); isStored {
		return []savedPath{{shown, since}}, true
	}
	if !info.IsDir() || depth == 0 {
		return nil, false
	}
	paths, isUniform := s.visit(name, depth-1)
	if isUniform && len(paths) > 0 {
		return []savedPath{{shown, latestOf(paths)}}, true
	}
	return paths, false
}
