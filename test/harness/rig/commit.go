package rig

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Commit is a commit of this repository whose binaries a test runs alongside the current binaries.
type Commit struct {
	Root string // repository root
	ID   string // full commit hash
}

// BuildConfig specifies which binaries to build from a source tree, and how.
type BuildConfig struct {
	Name     string            // cache key that distinguishes builds of the same commit
	Version  string            // version that the binaries report; defaults to the short commit hash
	Overlay  map[string]string // files to overlay: path relative to the tree's root to source path
	Packages []string
	Env      []string // additional environment variables of the build
}

// FindCommit resolves a git revision in the repository at root.
func FindCommit(ctx context.Context, root, name string) (Commit, error) {
	c := Commit{Root: root}
	var err error
	if c.ID, err = c.Git(ctx, "rev-parse", "--verify", "--quiet", "--end-of-options", name+"^{commit}"); err == nil {
		return c, nil
	}
	if shallow, _ := c.Git(ctx, "rev-parse", "--is-shallow-repository"); shallow == "true" {
		return c, fmt.Errorf("commit %s is not in this shallow clone; git fetch --unshallow brings it", name)
	}
	return c, fmt.Errorf("there is no commit %s here; git fetch may bring it, and git log lists those that are there", name)
}

// Git runs git in the repository of c and returns the trimmed output.
func (c Commit) Git(ctx context.Context, args ...string) (string, error) {
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = c.Root, &out, &errs
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("git %s: %w: %s", args[0], err, strings.TrimSpace(errs.String()))
	}
	return strings.TrimSpace(out.String()), nil
}

// BinDir returns the directory that contains the commit's binaries. The binaries are built once and
// kept in the user's cache directory.
func (c Commit) BinDir(ctx context.Context, r BuildConfig) (dir string, err error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir = filepath.Join(cache, "llmos", "commits", c.ID+"-"+r.Name)
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	// Later runs trust the cache, so build in a temporary directory and rename it when complete.
	next, err := os.MkdirTemp(filepath.Dir(dir), ".building-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(next)
	tree := filepath.Join(next, "tree")
	if _, err := c.Git(ctx, "worktree", "add", "--detach", tree, c.ID); err != nil {
		return "", err
	}
	if r.Version == "" {
		r.Version = c.ID[:7]
	}
	built := filepath.Join(next, "bin")
	err = Build(ctx, tree, built, r)
	_, gone := c.Git(context.WithoutCancel(ctx), "worktree", "remove", "--force", tree)
	if err := errors.Join(err, gone); err != nil {
		return "", err
	}
	if err := os.Rename(built, dir); err != nil {
		if _, there := os.Stat(dir); there != nil { // if the directory exists, a concurrent run built it first
			return "", err
		}
	}
	return dir, nil
}

// Build builds the binaries of the source tree into the output directory.
func Build(ctx context.Context, tree, dir string, r BuildConfig) error {
	replaced := map[string]string{}
	for there, here := range r.Overlay {
		replaced[filepath.Join(tree, there)] = here
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replaced})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	list, err := os.CreateTemp("", "llmos-overlay-")
	if err != nil {
		return err
	}
	defer os.Remove(list.Name())
	if _, err := list.Write(overlay); err != nil {
		return errors.Join(err, list.Close())
	}
	if err := list.Close(); err != nil {
		return err
	}
	args := append([]string{"build", "-buildvcs=false", "-trimpath", "-ldflags", "-s -w -X main.version=" + r.Version,
		"-overlay", list.Name(), "-o", dir + "/"}, r.Packages...)
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = tree
	cmd.Env = append(cmd.Environ(), "GOGC=400", "GOMEMLIMIT=1GiB") // see FAST_BUILD in the Makefile
	cmd.Env = append(cmd.Env, r.Env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the programs of %s: %w: %s", tree, err, out)
	}
	return nil
}
