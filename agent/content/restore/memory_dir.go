package restore

import (
	"fmt"
	"os"
	"path"
	"path/filepath"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/savetree"
)

// This file creates the tmpfs directories of tasks that save checkpoints in memory.

// setUpMemoryDir creates the tmpfs directory of a task whose job saves checkpoints in memory, and
// makes the task's checkpoint directory a symlink to it. If the tmpfs is unusable, the task saves
// to disk and the user is notified.
func (rs *Restorer) setUpMemoryDir(a *pb.Assignment, spec *exec.Spec) error {
	task := a.GetTask()
	if memoryDir := rs.manager.Task(a).MemoryDir(); memoryDir != "" {
		return rs.removeInheritedCheckpoints(a, memoryDir)
	}
	// Inherited processes are already saving to disk.
	if _, err := os.Lstat(exec.HomeDir(rs.manager.Site().TaskDir(task.GetId()))); err == nil {
		return nil
	}
	if a.GetCheckpoint().GetMemoryEveryMs() == 0 || rs.manager.IsJobDiskOnly(task.GetJobId()) {
		return nil
	}
	memoryDir, reason := "", rs.manager.Memory().NoSpaceReason(a.GetResume().GetCheckpoint().GetSizeBytes())
	if reason == "" {
		var err error
		if memoryDir, err = rs.manager.Memory().CreateTaskDir(task.GetJobId(), filepath.Join(rs.manager.Site().TaskDir(task.GetId()), taskdir.MemoryLinkName)); err != nil {
			reason = err.Error()
		}
	}
	if reason != "" {
		rs.manager.ReportRejected(checkpoint.Key{Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()}, "memory",
			fmt.Sprintf("%s, so the task saves checkpoints to the disk of node %s instead of memory; to use another tmpfs, start the agent with --memory-dir", reason, rs.manager.Site().NodeName))
		return nil
	}
	spec.VisiblePaths = append(spec.VisiblePaths, memoryDir)
	_, link := rs.manager.Task(a).MemoryDirAndLink()
	if link == "" {
		return nil
	}
	spec.MemoryTierDir = filepath.Join(memoryDir, checkpoint.SavesDirName)
	if err := os.MkdirAll(filepath.Dir(link), 0o700); err != nil {
		return err
	}
	return os.Symlink(spec.MemoryTierDir, link)
}

// removeInheritedCheckpoints removes an earlier attempt's checkpoints from the tmpfs directory of
// inherited processes. The store has the checkpoints that matter, and the new saver would never
// free the others.
func (rs *Restorer) removeInheritedCheckpoints(a *pb.Assignment, memoryDir string) error {
	root, err := rs.manager.Task(a).Open(memoryDir)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, dir := range []string{checkpoint.SavesDirName, path.Join(checkpoint.SavesDirName, taskdir.AccelerateDirName)} {
		entries, _ := checkpoint.ScanDir(root, dir, nil)
		for _, s := range entries {
			if s.HasStep() && !savetree.IsTemporaryName(s.Name) {
				// On failure, the files are removed when the processes exit.
				_ = root.RemoveAll(path.Join(dir, s.Name))
			}
		}
	}
	return os.RemoveAll(filepath.Join(memoryDir, taskdir.ResumeDirName)) // only the agent can write to memoryDir
}
