package content

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/savetree"
)

// This file manages the tmpfs directories of tasks that save checkpoints in memory.

// maxDiskOnlyJobs limits the size of Manager.diskOnlyJobs.
const maxDiskOnlyJobs = 1024

// setUpMemoryDir creates the tmpfs directory of a task whose job saves checkpoints in memory, and
// makes the task's checkpoint directory a symlink to it. If the tmpfs is unusable, the task saves
// to disk and the user is notified.
func (mgr *Manager) setUpMemoryDir(a *pb.Assignment, spec *exec.Spec) error {
	task := a.GetTask()
	if memoryDir := mgr.taskMemoryDir(a); memoryDir != "" {
		return mgr.removeInheritedCheckpoints(a, memoryDir)
	}
	// Inherited processes are already saving to disk.
	if _, err := os.Lstat(exec.HomeDir(mgr.site.TaskDir(task.GetId()))); err == nil {
		return nil
	}
	if a.GetCheckpoint().GetMemoryEveryMs() == 0 || mgr.isJobDiskOnly(task.GetJobId()) {
		return nil
	}
	memoryDir, reason := "", mgr.memory.NoSpaceReason(a.GetResume().GetCheckpoint().GetSizeBytes())
	if reason == "" {
		var err error
		if memoryDir, err = mgr.memory.CreateTaskDir(task.GetJobId(), filepath.Join(mgr.site.TaskDir(task.GetId()), memoryLinkName)); err != nil {
			reason = err.Error()
		}
	}
	if reason != "" {
		mgr.reportRejected(checkpoint.Key{Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()}, "memory",
			fmt.Sprintf("%s, so the task saves checkpoints to the disk of node %s instead of memory; to use another tmpfs, start the agent with --memory-dir", reason, mgr.site.NodeName))
		return nil
	}
	spec.VisiblePaths = append(spec.VisiblePaths, memoryDir)
	_, link := mgr.memoryDirAndLink(a)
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
func (mgr *Manager) removeInheritedCheckpoints(a *pb.Assignment, memoryDir string) error {
	root, err := mgr.filesOf(a).open(memoryDir)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, dir := range []string{checkpoint.SavesDirName, path.Join(checkpoint.SavesDirName, accelerateDirName)} {
		entries, _ := checkpoint.ScanDir(root, dir, nil)
		for _, s := range entries {
			if s.HasStep() && !savetree.IsTemporaryName(s.Name) {
				// On failure, the files are removed when the processes exit.
				_ = root.RemoveAll(path.Join(dir, s.Name))
			}
		}
	}
	return os.RemoveAll(filepath.Join(memoryDir, resumeDirName)) // only the agent can write to memoryDir
}

// taskMemoryDir returns the task's tmpfs directory, or "" if it has none.
func (mgr *Manager) taskMemoryDir(a *pb.Assignment) string {
	return mgr.memory.ResolveTaskDir(filepath.Join(mgr.site.TaskDir(a.GetTask().GetId()), memoryLinkName))
}

// memoryDirAndLink returns the task's tmpfs directory and the symlink that replaces its checkpoint
// directory. Both are empty if the checkpoint directory is on disk. That is always so if it is the
// working directory itself, or is inside a user-specified working directory, which other tasks may
// share.
func (mgr *Manager) memoryDirAndLink(a *pb.Assignment) (memoryDir, link string) {
	dir, rel := mgr.locateCheckpointDir(a)
	if memoryDir = mgr.taskMemoryDir(a); memoryDir == "" || dir != exec.HomeDir(mgr.site.TaskDir(a.GetTask().GetId())) || rel == "." {
		return "", ""
	}
	return memoryDir, filepath.Join(dir, filepath.FromSlash(rel))
}

// resumeDir returns the directory that contains the task's staged resume checkpoint.
func (mgr *Manager) resumeDir(a *pb.Assignment) string {
	if memoryDir := mgr.taskMemoryDir(a); memoryDir != "" {
		if _, err := os.Lstat(filepath.Join(memoryDir, resumeDirName)); err == nil {
			return filepath.Join(memoryDir, resumeDirName)
		}
	}
	return filepath.Join(mgr.site.TaskDir(a.GetTask().GetId()), resumeDirName)
}

// locateOutput returns the base directory and relative path of a task output. The output may be in
// the tmpfs, because frameworks write the final model next to their checkpoints.
func (mgr *Manager) locateOutput(a *pb.Assignment, name string) (dir, rel string) {
	name = filepath.Clean(name) // the store rejects paths such as ./out/
	dir = mgr.site.Workdir(a)
	memoryDir, link := mgr.memoryDirAndLink(a)
	if memoryDir == "" {
		return dir, name
	}
	below, err := taskenv.RelPathWithin(link, filepath.Join(dir, name))
	if err != nil {
		return dir, name
	}
	if base := filepath.Base(link); below == "." && base != checkpoint.SavesDirName && !strings.HasPrefix(base, resumeDirName) {
		// Name the artifact after the directory name that the task used.
		_ = os.Symlink(checkpoint.SavesDirName, filepath.Join(memoryDir, base))
		if to, _ := os.Readlink(filepath.Join(memoryDir, base)); to == checkpoint.SavesDirName {
			return memoryDir, base
		}
	}
	return memoryDir, filepath.Join(checkpoint.SavesDirName, below)
}

// markJobDiskOnly makes the job's later tasks on this node save to disk, until the agent restarts.
func (mgr *Manager) markJobDiskOnly(job string) {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	if len(mgr.diskOnlyJobs) >= maxDiskOnlyJobs {
		clear(mgr.diskOnlyJobs)
	}
	mgr.diskOnlyJobs[job] = true
}

func (mgr *Manager) isJobDiskOnly(job string) bool {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	return mgr.diskOnlyJobs[job]
}
