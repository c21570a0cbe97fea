package taskdir

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file keeps the TreeTracker of a task whose checkpoints are whole directories.

const (
	// trackerFile holds a task's TreeTracker, in the task's record directory. A task without this
	// file stores single entries.
	trackerFile      = "checkpoint-tree"
	defaultKeptSaves = 3

	ownVersionsFile = "own-versions"
)

// NewTracker returns an empty tracker for the task's checkpoint directory.
func (t Task) NewTracker(now time.Time) *checkpoint.TreeTracker {
	return checkpoint.NewTreeTracker(t.treeOptions(), treeName(t.Assignment), now)
}

// DecodeTracker returns the tracker in state, which is the content of the file at TrackerPath.
func (t Task) DecodeTracker(state []byte) (*checkpoint.TreeTracker, error) {
	return checkpoint.LoadTreeTracker(t.treeOptions(), bytes.NewReader(state))
}

func (t Task) treeOptions() checkpoint.TreeOptions {
	a := t.Assignment
	_, link := t.MemoryDirAndLink()
	return checkpoint.TreeOptions{Rank: a.GetTask().GetRank(), InGang: a.GetAttempt().GetWorldSize() > 1, InMemory: link != "",
		Keep: cmp.Or(int(a.GetCheckpoint().GetKeep()), defaultKeptSaves), PerRank: SavesPerRank(a.GetCheckpoint())}
}

func treeName(a *pb.Assignment) string {
	if name := path.Base(path.Clean(a.GetCheckpoint().GetPath())); name != "." {
		return name
	}
	return "workdir"
}

// TrackerPath returns the path of the file that holds the task's tracker.
func (t Task) TrackerPath() string {
	return filepath.Join(t.Site.RecordDir(t.id()), trackerFile)
}

// SaveBaseline writes the tracker of a task that has not started. It does not sync the file,
// because a sync can wait for the restored files to reach the disk. A power failure ends the task
// in any case.
func (t Task) SaveBaseline(tracker *checkpoint.TreeTracker) error {
	var state bytes.Buffer
	if err := tracker.Save(&state); err != nil {
		return err
	}
	return os.WriteFile(t.TrackerPath(), state.Bytes(), 0o600)
}

// SaveTracker replaces the file of the task's tracker atomically.
func (t Task) SaveTracker(tracker *checkpoint.TreeTracker) error {
	var state bytes.Buffer
	if err := tracker.Save(&state); err != nil {
		return err
	}
	return atomicfile.Write(t.TrackerPath(), state.Bytes(), 0o600)
}

// SaveOwnVersions records the result of savetree.ListOwnVersions for a task that has not started.
func (t Task) SaveOwnVersions(names []string) error {
	if len(names) == 0 {
		return nil
	}
	return os.WriteFile(filepath.Join(t.dir(), ownVersionsFile), []byte(strings.Join(names, "\x00")), 0o600)
}

// OwnVersions returns the names that SaveOwnVersions has recorded.
func (t Task) OwnVersions() ([]string, error) {
	data, err := os.ReadFile(filepath.Join(t.dir(), ownVersionsFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	return strings.Split(string(data), "\x00"), err
}

// TreeDir returns a checkpoint directory as the tracker reads it.
func (t Task) TreeDir(root *taskfs.Dir, dir string) checkpoint.TreeDir {
	var files chunk.Root = root
	if t.ViewFiles != nil {
		files = t.ViewFiles(root)
	}
	return checkpoint.TreeDir{Root: files, Path: dir}
}

// NameEntries lists the first few entries for a message.
func NameEntries(entries []savetree.Entry) string {
	const maxNames = 3
	var names []string
	for _, e := range entries[:min(len(entries), maxNames)] {
		names = append(names, e.Path)
	}
	if len(entries) > maxNames {
		names = append(names, fmt.Sprintf("and %d more", len(entries)-maxNames))
	}
	return strings.Join(names, ", ")
}
