package project

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"llmos/transport/dirarchive"
)

// This file copies the repository of a project, for a workspace.

// HasGitHistory reports whether dir is the top of a git work tree. If dir is further down in a work tree,
// top is the top of that tree.
func HasGitHistory(dir string) (has bool, top string) {
	dir = realPath(dir)
	top = findRepository(dir)
	return top == dir, top
}

// ArchiveGitHistory writes the .git directory of the work tree dir into the existing directory dest, in the
// format of package dirarchive. prefix is the path of .git in the archive.
func ArchiveGitHistory(ctx context.Context, dir, prefix, dest string) error {
	dir = realPath(dir)
	gitDir := filepath.Join(dir, ".git")
	if !isSelfContained(gitDir) {
		clone, err := os.MkdirTemp("", "llmos-git-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(clone)
		if err := cloneRepository(ctx, dir, clone); err != nil {
			return fmt.Errorf("cannot clone the repository: %w", err)
		}
		gitDir = filepath.Join(clone, ".git")
	}
	root, err := os.OpenRoot(gitDir)
	if err != nil {
		return err
	}
	defer root.Close()
	// The lock of a running git command would block the copy forever.
	isNoLock := func(name string, _ fs.FileInfo) bool { return !strings.HasSuffix(name, ".lock") }
	return dirarchive.WriteDir(ctx, root, dirarchive.WalkOptions{Prefix: prefix, Include: isNoLock}, dest)
}

// isSelfContained returns false for a linked work tree, a submodule and a repository with borrowed objects.
func isSelfContained(gitDir string) bool {
	info, err := os.Stat(gitDir)
	if err != nil || !info.IsDir() {
		return false
	}
	_, err = os.Stat(filepath.Join(gitDir, "objects", "info", "alternates"))
	return err != nil
}

// cloneRepository creates a repository in dest with the branches, the current commit and the remote origin
// of dir. It checks out no files.
func cloneRepository(ctx context.Context, dir, dest string) error {
	// A mirror keeps the local branches as branches.
	steps := [][]string{
		{"clone", "--quiet", "--mirror", "--no-local", "--", dir, ".git"},
		{"--git-dir=.git", "config", "core.bare", "false"},
		{"config", "--remove-section", "remote.origin"},
		{"read-tree", "HEAD"},
	}
	if url, err := Git(ctx, dir, "remote", "get-url", "origin"); err == nil {
		steps = append(steps, []string{"remote", "add", "--", "origin", strings.TrimSpace(string(url))})
	}
	for _, args := range steps {
		if _, err := Git(ctx, dest, args...); err != nil {
			return err
		}
	}
	return nil
}
