package taskenv

import (
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
)

// This file gives each task directory a short symlink. A Unix socket path is limited to 107 bytes
// (unix(7)), and programs create sockets deep under TMPDIR and HOME. Ray adds 68 bytes to TMPDIR
// (ray/session_<date>_<time>_<pid>/sockets/plasma_store), VS Code adds 53, and Python's
// multiprocessing adds 32.
//
// The links are in /run, or in /tmp if the agent is not root. RefreshShortLinks updates their
// timestamps so that /tmp cleaners keep them.

// MakeShortLinkDir creates the directory for short links and returns its path, or "" if no safe
// location is available.
func MakeShortLinkDir() string {
	for _, dir := range []string{"/run/llmos", filepath.Join("/tmp", fmt.Sprintf("llmos-%d", os.Geteuid()))} {
		if err := os.Mkdir(dir, 0o711); err != nil && !errors.Is(err, fs.ErrExist) {
			continue
		}
		info, err := os.Lstat(dir)
		// Another user could create links there.
		if err != nil || !info.IsDir() || info.Mode()&0o022 != 0 {
			continue
		}
		if stat, ok := info.Sys().(*syscall.Stat_t); ok && int(stat.Uid) == os.Geteuid() && os.Chmod(dir, 0o711) == nil {
			return dir
		}
	}
	return ""
}

// shortLinkPath returns the short link for a task directory. The name is a hash of dir, because the
// agents on a host share ShortLinkDir.
func (s Site) shortLinkPath(dir string) string {
	const nameBytes = 5 // eight base32 characters
	sum := sha256.Sum256([]byte(dir))
	return filepath.Join(s.ShortLinkDir, strings.ToLower(base32.HexEncoding.EncodeToString(sum[:nameBytes])))
}

// ensureShortLink creates the short link for a task directory or updates its timestamps. On
// failure, the task uses the long path.
func (s Site) ensureShortLink(dir string) {
	if s.ShortLinkDir == "" {
		return
	}
	link := s.shortLinkPath(dir)
	if target, err := os.Readlink(link); err == nil && target != dir {
		if _, err := os.Stat(target); err == nil {
			return // hash collision with another task, with a probability of about 1e-12
		}
		_ = os.Remove(link)
	}
	if err := os.Symlink(dir, link); errors.Is(err, fs.ErrExist) {
		now := []unix.Timespec{{Nsec: unix.UTIME_NOW}, {Nsec: unix.UTIME_NOW}}
		_ = unix.UtimesNanoAt(unix.AT_FDCWD, link, now, unix.AT_SYMLINK_NOFOLLOW)
	}
}

// shortPathIfLinked returns the short link for a task directory, or dir if there is no link.
func (s Site) shortPathIfLinked(dir string) string {
	if s.ShortLinkDir == "" {
		return dir
	}
	link := s.shortLinkPath(dir)
	if target, err := os.Readlink(link); err != nil || target != dir {
		return dir
	}
	return link
}

// ExpandShortPath replaces the task's short link at the start of path with the task directory.
func (s Site) ExpandShortPath(id, path string) string {
	dir := s.TaskDir(id)
	if below, ok := strings.CutPrefix(path, s.shortLinkPath(dir)+"/"); ok && s.ShortLinkDir != "" {
		return filepath.Join(dir, below)
	}
	return path
}

// RefreshShortLinks creates or touches the short links of all unfinished tasks and removes stale
// links.
func (s Site) RefreshShortLinks() {
	if s.ShortLinkDir == "" {
		return
	}
	for _, id := range s.unfinishedTaskIDs() {
		s.ensureShortLink(s.TaskDir(id))
		if shared, err := os.Readlink(exec.TempDir(s.TaskDir(id))); err == nil {
			s.ensureShortLink(shared)
		}
	}
	_ = installPythonFiles(s.sharedPythonDir())
	links, _ := os.ReadDir(s.ShortLinkDir)
	for _, l := range links {
		path := filepath.Join(s.ShortLinkDir, l.Name())
		if s.isShortLinkStale(path) {
			_ = os.Remove(path)
		}
	}
}

// abandonedLinkAge is the time without a refresh after which a dangling link counts as abandoned.
const abandonedLinkAge = 24 * time.Hour

// isShortLinkStale reports whether no task uses the link.
func (s Site) isShortLinkStale(link string) bool {
	target, err := os.Readlink(link)
	if err != nil {
		return false
	}
	_, err = os.Stat(target)
	dangling := errors.Is(err, fs.ErrNotExist)
	if filepath.Dir(target) == s.TasksDir {
		return dangling || exec.HasExited(target)
	}
	// The link may belong to an agent in another mount namespace, where the target exists.
	info, err := os.Lstat(link)
	return dangling && err == nil && time.Since(info.ModTime()) > abandonedLinkAge
}

// RemoveShortLink removes the short link of an ended task.
func (s Site) RemoveShortLink(id string) { s.removeShortLinkTo(s.TaskDir(id)) }

func (s Site) removeShortLinkTo(dir string) {
	if link := s.shortPathIfLinked(dir); link != dir {
		_ = os.Remove(link)
	}
}

// unfinishedTaskIDs returns the tasks that have a directory but no exit record.
func (s Site) unfinishedTaskIDs() (ids []string) {
	entries, _ := os.ReadDir(s.TasksDir)
	for _, e := range entries {
		if e.IsDir() && !exec.HasExited(s.TaskDir(e.Name())) {
			ids = append(ids, e.Name())
		}
	}
	return ids
}
