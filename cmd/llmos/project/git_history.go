package project

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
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
// format of package dirarchive. prefix is the path of the work tree in the archive. The archive also has the
// parts of the work tree that git needs and that a snapshot lacks; see copyGitLinks.
func ArchiveGitHistory(ctx context.Context, dir, prefix, dest string) error {
	dir = realPath(dir)
	if err := archiveGitLinks(ctx, dir, prefix, dest); err != nil {
		return err
	}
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
	return dirarchive.WriteDir(ctx, root, dirarchive.WalkOptions{Prefix: path.Join(prefix, ".git"), Include: isNoLock}, dest)
}

func archiveGitLinks(ctx context.Context, dir, prefix, dest string) error {
	tmp, err := os.MkdirTemp("", "llmos-links-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	links, err := os.OpenRoot(tmp)
	if err != nil {
		return err
	}
	defer links.Close()
	if err := copyGitLinks(ctx, dir, ".", links); err != nil {
		return err
	}
	return dirarchive.WriteDir(ctx, links, dirarchive.WalkOptions{Prefix: prefix}, dest)
}

// copyGitLinks copies the tracked symbolic links and the .git files of submodules into dest. A snapshot
// replaces a link with a copy of its target, which git reports as a change. repository is relative to top.
func copyGitLinks(ctx context.Context, top, repository string, dest *os.Root) error {
	out, err := Git(ctx, filepath.Join(top, repository), "ls-files", "-z", "--stage")
	if err != nil {
		return ctx.Err() // the history can be copied without git
	}
	for record := range strings.SplitSeq(string(out), "\x00") {
		_, name, _ := strings.Cut(record, "\t") // a record is "MODE OBJECT STAGE\tPATH"
		switch mode, _, _ := strings.Cut(record, " "); mode {
		case "120000":
			err = copyTrackedLink(top, filepath.Join(repository, name), dest)
		case "160000":
			err = copySubmoduleLinks(ctx, top, filepath.Join(repository, name), dest)
		}
		if err != nil && !errors.Is(err, fs.ErrExist) { // a merge conflict lists a path several times
			return err
		}
	}
	return nil
}

// copyTrackedLink skips a link to an existing path outside top, because only the snapshot has that content.
func copyTrackedLink(top, name string, dest *os.Root) error {
	source := filepath.Join(top, name)
	target, err := os.Readlink(source)
	if err != nil {
		return nil // the user has deleted or replaced the link
	}
	isInside := !filepath.IsAbs(target) && filepath.IsLocal(filepath.Join(filepath.Dir(name), target))
	if _, err := os.Stat(source); err == nil && !isInside {
		return nil
	}
	if err := dest.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return dest.Symlink(target, name)
}

// copySubmoduleLinks skips a submodule whose repository is not in the .git directory of top.
func copySubmoduleLinks(ctx context.Context, top, name string, dest *os.Root) error {
	gitFile := filepath.Join(name, ".git")
	content, err := readGitFile(filepath.Join(top, gitFile))
	if err != nil || !isSelfContained(filepath.Join(top, ".git")) {
		return nil
	}
	gitDir := strings.TrimSpace(strings.TrimPrefix(content, "gitdir:"))
	if !strings.HasPrefix(path.Join(filepath.ToSlash(name), gitDir), ".git/") {
		return nil
	}
	if err := dest.MkdirAll(name, 0o755); err != nil {
		return err
	}
	if err := dest.WriteFile(gitFile, []byte(content), 0o644); err != nil {
		return err
	}
	return copyGitLinks(ctx, top, name, dest)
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
