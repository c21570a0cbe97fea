package taskdir

import (
	"os"
	"path/filepath"

	"llmos/agent/exec"
)

// This file locates the directories that can be in a task's tmpfs directory.

const (
	// MemoryLinkName is the symlink to the tmpfs directory, in each task directory and in the
	// store's directory.
	MemoryLinkName = "memory"
	// ResumeDirName is the subdirectory for the resume checkpoint, in the task directory or in the
	// tmpfs directory.
	ResumeDirName = "resume"
)

// MemoryDir returns the task's tmpfs directory, or "" if it has none.
func (t Task) MemoryDir() string {
	return t.Memory.ResolveTaskDir(filepath.Join(t.dir(), MemoryLinkName))
}

// MemoryDirAndLink returns the task's tmpfs directory and the symlink that replaces its checkpoint
// directory. Both are empty if the checkpoint directory is on disk. That is always so if it is the
// working directory itself, or is inside a user-specified working directory, which other tasks may
// share.
func (t Task) MemoryDirAndLink() (memoryDir, link string) {
	dir, rel := t.LocateCheckpointDir()
	if memoryDir = t.MemoryDir(); memoryDir == "" || dir != exec.HomeDir(t.dir()) || rel == "." {
		return "", ""
	}
	return memoryDir, filepath.Join(dir, filepath.FromSlash(rel))
}

// ResumeDir returns the directory that contains the task's staged resume checkpoint.
func (t Task) ResumeDir() string {
	if memoryDir := t.MemoryDir(); memoryDir != "" {
		if _, err := os.Lstat(filepath.Join(memoryDir, ResumeDirName)); err == nil {
			return filepath.Join(memoryDir, ResumeDirName)
		}
	}
	return filepath.Join(t.dir(), ResumeDirName)
}
