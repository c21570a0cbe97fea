package save

import (
	"fmt"
	"path/filepath"

	"llmos/agent/content"
	"llmos/agent/exec"
)

// retainUnstoredPath keeps a result that could not be stored from being deleted with its task, if
// possible. It returns a message that tells the user where the result is. A path outside the task
// directory needs no action.
func retainUnstoredPath(manager *content.Manager, taskID, path string) string {
	site := manager.Site()
	dir := site.TaskDir(taskID)
	if manager.Memory().ContainsPath(path) {
		path = exec.HomeDir(dir) // see copyMemoryDirToDisk
	}
	if rel, err := filepath.Rel(dir, path); err != nil || !filepath.IsLocal(rel) {
		return fmt.Sprintf("the data remains on node %s, in %s", site.NodeName, path)
	}
	if err := exec.RetainWorkdir(dir); err != nil {
		return fmt.Sprintf("the data will be deleted from node %s with the task, because the working directory cannot be retained: %v", site.NodeName, err)
	}
	return fmt.Sprintf("the data remains on node %s, in %s", site.NodeName, path)
}

// retainUnstoredCheckpoint is like retainUnstoredPath for a saver path.
func (sv *Saver) retainUnstoredCheckpoint(p string) string {
	root, rel := sv.rootAndRelPath(p)
	return retainUnstoredPath(sv.manager, sv.taskID, filepath.Join(root.Name(), rel))
}
