package save

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"llmos/agent/checkpoint"
	"llmos/agent/codecopy"
	"llmos/agent/content"
	"llmos/agent/exec"
	"llmos/agent/recordfile"
)

// This file keeps the saves of an ended task while only a partial step includes them. A rank often ends
// before the other ranks have stored their shards, and the task must not wait for those ranks.

// pendingSaves is the content of exec.PendingSavesFile.
type pendingSaves struct {
	Task  checkpoint.Key
	Needs content.Progress // the checkpoint that a usable step must include
	Paths []string         // relative to the task's private directory
}

// addPending records the saves to delete from the task directory dir once their step is usable.
func (res *Results) addPending(dir string, saves pendingSaves) error {
	if err := recordfile.WriteGob(filepath.Join(dir, exec.PendingSavesFile), saves); err != nil {
		return err
	}
	res.trackPending(dir, saves)
	res.DropUsableSaves() // a holdings list may have arrived in the meantime
	return nil
}

func (res *Results) trackPending(dir string, saves pendingSaves) {
	saves.Paths = nil
	res.mu.Lock()
	defer res.mu.Unlock()
	maps.DeleteFunc(res.pending, func(dir string, _ pendingSaves) bool { // the retention has ended
		_, err := os.Stat(filepath.Join(dir, exec.PendingSavesFile))
		return errors.Is(err, fs.ErrNotExist)
	})
	res.pending[dir] = saves
}

func readPending(dir string) (saves pendingSaves, err error) {
	err = recordfile.ReadGob(filepath.Join(dir, exec.PendingSavesFile), &saves)
	return saves, err
}

// Run calls DropUsableSaves after each holdings list, until ctx is canceled.
func (res *Results) Run(ctx context.Context) {
	tasksDir := res.manager.Site().TasksDir
	entries, _ := os.ReadDir(tasksDir) // unread saves stay until their retention ends
	for _, e := range entries {
		dir := filepath.Join(tasksDir, e.Name())
		if saves, err := readPending(dir); err == nil {
			res.trackPending(dir, saves)
		}
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-res.manager.HoldingsChanged():
			res.DropUsableSaves()
		}
	}
}

// DropUsableSaves deletes the saves of ended tasks that a usable step now includes.
func (res *Results) DropUsableSaves() {
	for _, dir := range res.takeUsable() {
		saves, err := readPending(dir)
		if err == nil {
			err = codecopy.DropSaves(dir, saves.Paths)
		}
		if err == nil {
			err = os.Remove(filepath.Join(dir, exec.PendingSavesFile))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			res.manager.Log().Warn("failed to delete the stored saves of a finished task", "dir", dir, "error", err)
		}
	}
}

func (res *Results) takeUsable() (dirs []string) {
	res.mu.Lock()
	defer res.mu.Unlock()
	if len(res.pending) == 0 {
		return nil
	}
	usable := res.manager.UsableProgress()
	for dir, saves := range res.pending {
		if usable[saves.Task].Includes(saves.Needs) {
			dirs = append(dirs, dir)
			delete(res.pending, dir)
		}
	}
	return dirs
}
