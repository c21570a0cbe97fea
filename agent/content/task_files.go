package content

import (
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

// taskFiles opens the directories of one task with the task's rights. Every read and write of a path
// that the job names, or that the task can replace, goes through the resulting taskfs.Dir.
type taskFiles struct {
	manager    *Manager
	assignment *pb.Assignment
}

func (mgr *Manager) filesOf(a *pb.Assignment) taskFiles { return taskFiles{mgr, a} }

// open opens the task's working, home, tmpfs or resume directory.
func (f taskFiles) open(dir string) (*taskfs.Dir, error) {
	site, a := f.manager.site, f.assignment
	memoryDir := f.manager.taskMemoryDir(a)
	access, err := site.FileAccess(a, memoryDir)
	if err != nil {
		return nil, err
	}
	if rel, err := taskenv.RelPathWithin(memoryDir, dir); err == nil && memoryDir != "" {
		return access.OpenBeneath(memoryDir, rel)
	}
	// Workdir can block on a container's mounts, so the private directory does not use it.
	if dir != exec.HomeDir(site.TaskDir(a.GetTask().GetId())) && dir == site.Workdir(a) {
		return site.OpenWorkdir(a, access)
	}
	return site.OpenTaskDir(a, access, dir)
}
