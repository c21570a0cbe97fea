package exec

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/procfs"
)

// QueueIsolation holds the settings of a task in an isolated queue. Ranks in an imported image can have only SharedMemDir.
type QueueIsolation struct {
	Tag          cgroup.QueueTag `json:"tag"` // only tasks with the same tag can connect to each other
	SharedMemDir string          `json:"shm"` // replaces /dev/shm; Spec.AttemptTempDir replaces /tmp
}

// CanIsolateQueues reports whether this host can run tasks with a QueueIsolation.
func (d *Driver) CanIsolateQueues() bool {
	return d.SandboxFeatures().SeparatesAttempts() && d.hierarchies.CanIsolateQueues(d.baseCgroup)
}

// isolateQueue blocks connections between the task and the tasks of other queues, if the spec
// requires that.
func (s *shim) isolateQueue() *startError {
	if s.spec.Isolation.Tag == 0 {
		return nil
	}
	var err error
	s.leaveQueueTable, err = s.forkThread.group.IsolateQueue(s.spec.Isolation.Tag)
	if err == nil {
		err = markRunningContainers(filepath.Dir(s.dir))
	}
	if err != nil {
		startErr := newStartError(ExitCannotStart, "the task was not started, because node %s cannot block connections to other queues: %v", s.spec.NodeName, err)
		startErr.blameless = true
		return startErr
	}
	return nil
}

// markRunningContainers calls markContainer for the containers that started before the host had a
// queue filter. Their shims remove the marks.
func markRunningContainers(tasksDir string) error {
	entries, err := os.ReadDir(tasksDir)
	for i := 0; i < len(entries) && err == nil; i++ {
		var id TaskIdentity
		if found, _ := readJSON(filepath.Join(tasksDir, entries[i].Name()), identityFile, &id); found && id.Container != "" && id.BootID == procfs.BootID() {
			_, err = markContainer(id)
		}
	}
	return err
}

// markContainer makes the queue filters treat a container as a task. It does nothing if the
// container has no cgroup v2 of its own.
func markContainer(id TaskIdentity) (unmark func(), err error) {
	name := containerV2Cgroup(id)
	if name == "" {
		return nil, nil
	}
	return cgroup.DetectHierarchies().MarkAsTask(name)
}

// containerV2Cgroup returns the name of a container's own v2 cgroup, or "" if the container has none.
func containerV2Cgroup(id TaskIdentity) string {
	groups, _ := os.ReadFile("/proc/" + strconv.Itoa(id.PID) + "/cgroup")
	for line := range strings.Lines(string(groups)) {
		if name, ok := strings.CutPrefix(strings.TrimSpace(line), "0::"); ok && strings.Contains(name, id.Container) {
			return name
		}
	}
	return ""
}
