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

	"llmos/transport/dirtree"
)

// This file copies the repository of a project, for a workspace.

// HasGitHistory reports whether dir is the top of a git work tree. If dir is further down in a work tree,
// top is the top of that tree.
func HasGitHistory(dir string) (has bool, top string) {
	dir = realPath(dir)
	top = findRepository(dir)
	return top == dir, top
}

// ListGitHistory adds the .git directory of the work tree dir to a listing, in which prefix is the path of the work
// tree. It also adds the parts of the work tree that git needs and that a snapshot lacks; see copyGitLinks. The listing
// reads from the empty directory scratch.
func ListGitHistory(ctx context.Context, dir, scratch string, l *dirtree.Listing, prefix string) error {
	dir = realPath(dir)
	add := func(from, to string) error {
		// The lock of a running git command would block the copy forever.
		isLock := func(e *dirtree.ListedEntry) bool { return e.Mode.IsRegular() && strings.HasSuffix(e.Path, ".lock") }
		files, err := dirtree.Walk(ctx, dirtree.Local(from), ".", l.Name, dirtree.WalkOptions{Skip: isLock})
		if err == nil {
			l.Graft(to, files)
		}
		return err
	}
	linksDir := filepath.Join(scratch, "links")
	if err := os.Mkdir(linksDir, 0o755); err != nil {
		return err
	}
	links, err := os.OpenRoot(linksDir)
	if err != nil {
		return err
	}
	defer links.Close()
	if err := copyGitLinks(ctx, dir, ".", links); err != nil {
		return err
	}
	gitDir := filepath.Join(dir, ".git")
	if !isSelfContained(gitDir) {
		if err := cloneRepository(ctx, dir, scratch); err != nil {
			return fmt.Errorf("cannot clone the repository: %w", err)
		}
		gitDir = filepath.Join(scratch, ".git")
	}
	if err := add(linksDir, prefix); err != nil {
		return err
	}
	return add(gitDir, path.Join(prefix, ".git"))
}

// copyGitLinks copies the tracked symbolic links and the .git files of submodules into dest. A snapshot
// omits some links, which git reports as a change. repository is relative to top.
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
