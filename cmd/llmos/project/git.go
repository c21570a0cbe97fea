package project

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	maxGitOutputBytes = 256 << 20
	maxGitErrorBytes  = 4 << 10
	gitWaitDelay      = time.Second // bounds the wait for a child of git that keeps git's output open
)

// repositoryEnvVars select a repository or change how git reads a pathspec. git sets them for hooks
// and aliases, where they would override the repository of the directory.
var repositoryEnvVars = []string{"GIT_DIR", "GIT_WORK_TREE", "GIT_IMPLICIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR", "GIT_PREFIX",
	"GIT_OBJECT_DIRECTORY", "GIT_ALTERNATE_OBJECT_DIRECTORIES", "GIT_QUARANTINE_PATH", "GIT_NAMESPACE", "GIT_SHALLOW_FILE", "GIT_GRAFT_FILE", "GIT_CONFIG",
	"GIT_LITERAL_PATHSPECS", "GIT_GLOB_PATHSPECS", "GIT_NOGLOB_PATHSPECS", "GIT_ICASE_PATHSPECS"}

// Git runs git in dir and returns its standard output. git takes no optional locks, and uses the
// repository that contains dir even if the environment names another repository.
//
// The error wraps [exec.ErrNotFound] if git is not installed, and an [exec.ExitError] if git fails.
func Git(ctx context.Context, dir string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "git", slices.Concat([]string{"--no-optional-locks", "-C", dir}, args)...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return slices.Contains(repositoryEnvVars, strings.ToUpper(name))
	})
	stdout := &cappedBuffer{limit: maxGitOutputBytes}
	stderr := &cappedBuffer{limit: maxGitErrorBytes}
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = stdout, stderr, gitWaitDelay
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return nil, &gitError{cause: err, stderr: string(stderr.data)}
	}
	if stdout.truncated {
		return nil, fmt.Errorf("git printed more than %d MiB", maxGitOutputBytes>>20)
	}
	return stdout.data, nil
}

// gitError is the failure of a git command.
type gitError struct {
	cause  error
	stderr string
}

// Error returns git's first fatal message, or else its first message.
func (e *gitError) Error() string {
	for line := range strings.Lines(e.stderr) {
		if message, ok := strings.CutPrefix(line, "fatal: "); ok {
			return strings.TrimSpace(message)
		}
	}
	if first, _, _ := strings.Cut(strings.TrimSpace(e.stderr), "\n"); first != "" {
		return strings.TrimSpace(first)
	}
	return e.cause.Error()
}

func (e *gitError) Unwrap() error { return e.cause }

// cappedBuffer keeps the first limit bytes that are written to it, and discards the rest.
type cappedBuffer struct {
	data      []byte
	limit     int
	truncated bool
}

func (b *cappedBuffer) Write(p []byte) (int, error) {
	n := min(len(p), b.limit-len(b.data))
	b.data = append(b.data, p[:n]...)
	b.truncated = b.truncated || n < len(p)
	return len(p), nil
}

// findRepository returns the root of the git work tree that contains dir, or "".
func findRepository(dir string) string {
	for ; ; dir = filepath.Dir(dir) {
		if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil {
			return dir
		} else if dir == filepath.Dir(dir) {
			return ""
		}
	}
}

// GitState returns the commit that is checked out in dir, and whether dir has uncommitted changes.
// The commit is empty if dir is not in a repository or git is not installed.
func GitState(ctx context.Context, dir string) (commit string, dirty bool) {
	if findRepository(dir) == "" {
		return "", false
	}
	out, err := Git(ctx, dir, "status", "--porcelain=v2", "--branch", "--no-ahead-behind", "--", ".")
	if err != nil {
		return "", false
	}
	for line := range bytes.Lines(out) {
		if id, ok := bytes.CutPrefix(line, []byte("# branch.oid ")); ok && !bytes.HasPrefix(id, []byte("(")) {
			commit = string(bytes.TrimSpace(id))
		}
		dirty = dirty || !bytes.HasPrefix(line, []byte("#"))
	}
	return commit, dirty
}
