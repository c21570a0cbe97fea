package exec

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// shortTaskDuration is the run time below which the sync of a task's exit record is deferred, and
// also the maximum delay of that sync. Rerunning a short task after a power loss costs less than
// syncing each of the thousands of tasks in a sweep. The servers almost always record the exit well
// before the delay ends.
const shortTaskDuration = time.Second

// syncFileAndDir syncs the file dir/name and the directory entry.
func syncFileAndDir(dir, name string) error {
	return errors.Join(syncPath(filepath.Join(dir, name)), syncPath(dir))
}

// syncPath syncs a file or directory.
func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

// deferredSyncer tracks exit records of short tasks that have not been synced yet. It is safe for
// concurrent use.
type deferredSyncer struct {
	syncExit func(dir string) // syncs an exit record, unless the servers have recorded the exit

	mu   sync.Mutex
	dirs []string // at most maxTasksPerShim entries
}

// add schedules syncExit for the task in dir within shortTaskDuration.
func (s *deferredSyncer) add(dir string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dirs = append(s.dirs, dir); len(s.dirs) == 1 {
		time.AfterFunc(shortTaskDuration, s.flush)
	}
}

// flush calls syncExit for all pending tasks before returning.
func (s *deferredSyncer) flush() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, dir := range s.dirs {
		s.syncExit(dir)
	}
	s.dirs = nil
}
