package content

import (
	"fmt"
	"path/filepath"
	"time"

	"llmos/agent/exec"
)

// retainUnstoredPath keeps a result that could not be stored from being deleted with its task, if
// possible. It returns a message that tells the user where the result is. A path outside the task
// directory needs no action.
func (mgr *Manager) retainUnstoredPath(taskID, path string) string {
	dir := mgr.site.TaskDir(taskID)
	if mgr.memory.ContainsPath(path) {
		return fmt.Sprintf("the data was in memory on node %s, and will be deleted with the task", mgr.site.NodeName)
	}
	if rel, err := filepath.Rel(dir, path); err != nil || !filepath.IsLocal(rel) {
		return fmt.Sprintf("the data remains on node %s, in %s", mgr.site.NodeName, path)
	}
	if err := exec.RetainWorkdir(dir); err != nil {
		return fmt.Sprintf("the data will be deleted from node %s with the task, because the working directory cannot be retained: %v", mgr.site.NodeName, err)
	}
	return fmt.Sprintf("the data remains on node %s for %d days, in %s", mgr.site.NodeName, exec.WorkdirRetention/(24*time.Hour), path)
}

// retainUnstoredCheckpoint is like retainUnstoredPath for a saver path.
func (sv *CheckpointSaver) retainUnstoredCheckpoint(p string) string {
	root, rel := sv.rootAndRelPath(p)
	return sv.manager.retainUnstoredPath(sv.taskID, filepath.Join(root.Name(), rel))
}
