// Package mountwatch detects file systems that do not respond, such as a hard NFS mount whose server
// is down.
//
// A system call on such a file system blocks its thread until the server returns. A Watcher probes a
// path one element at a time, and runs at most one probe for each prefix. All paths on a hung mount
// therefore share one blocked thread, and the blocked prefix is the mount point or a link to it.
package mountwatch

import (
	"context"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// BlockedAfter is how long a probe runs before its path counts as blocked.
	BlockedAfter = 3 * time.Second

	resultLifetime = time.Second // how long the result of a probe is reused
	maxRunning     = 256         // probes, each of which can hold a thread
	maxResults     = 4096
	maxDepth       = 16 // elements of a path that are probed
)

// Watcher probes paths. It is safe for concurrent use.
type Watcher struct {
	call func(path string) error

	mu      sync.Mutex
	running map[string]*probe
	results map[string]*probe
}

type probe struct {
	started, ended time.Time
	done           chan struct{}
	err            error // valid once done is closed
}

// New returns a Watcher. It probes with statfs, which NFS and FUSE never answer from a cache.
func New() *Watcher {
	return newWatcher(func(path string) error { return unix.Statfs(path, new(unix.Statfs_t)) })
}

func newWatcher(call func(path string) error) *Watcher {
	return &Watcher{call: call, running: map[string]*probe{}, results: map[string]*probe{}}
}

// Check waits until the file systems of all paths have responded, and then returns "". An error such
// as a missing file is a response. If a probe has not returned after patience, Check returns the
// blocked prefix instead. The result is also "" if ctx is canceled. Relative paths are ignored.
func (w *Watcher) Check(ctx context.Context, paths []string, patience time.Duration) (blocked string) {
	for _, path := range paths {
		if !filepath.IsAbs(path) {
			continue
		}
		if blocked, _ := w.checkPath(ctx, filepath.Clean(path), patience); blocked != "" {
			return blocked
		}
	}
	return ""
}

// Wait returns when the file systems of all paths have responded, however slowly, or when ctx is
// canceled.
func (w *Watcher) Wait(ctx context.Context, paths []string) {
	w.Check(ctx, paths, math.MaxInt64)
}

// PendingFor returns how long the current probe of a prefix has run, or 0 if there is no such probe.
func (w *Watcher) PendingFor(prefix string) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p := w.running[prefix]; p != nil {
		return time.Since(p.started)
	}
	return 0
}

// outageErrors come from a soft or stale NFS mount, or from a FUSE mount without its process.
var outageErrors = []error{unix.EIO, unix.ESTALE, unix.ENOTCONN, unix.ECONNABORTED, unix.ETIMEDOUT, unix.EHOSTDOWN}

// IsUnavailable reports whether the file system of an absolute path does not respond within
// patience, or responds with an error that indicates an outage.
func (w *Watcher) IsUnavailable(ctx context.Context, path string, patience time.Duration) bool {
	blocked, err := w.checkPath(ctx, filepath.Clean(path), patience)
	return blocked != "" || slices.Contains(outageErrors, err)
}

// checkPath returns the first blocked prefix of path, or the error of the first probe that fails.
func (w *Watcher) checkPath(ctx context.Context, path string, patience time.Duration) (blocked string, err error) {
	depth := 0
	for end := 2; end <= len(path) && depth < maxDepth; end++ {
		if end < len(path) && path[end] != '/' {
			continue
		}
		depth++
		p := w.start(path[:end])
		if p == nil {
			return "", nil
		}
		responded := p.wait(ctx, patience)
		switch {
		case ctx.Err() != nil:
			return "", nil
		case !responded:
			return path[:end], nil
		case p.err != nil:
			return "", p.err
		}
	}
	return "", nil
}

func (p *probe) wait(ctx context.Context, patience time.Duration) (responded bool) {
	select {
	case <-p.done:
		return true
	default:
	}
	select {
	case <-p.done:
		return true
	case <-ctx.Done():
	case <-time.After(patience - time.Since(p.started)):
	}
	return false
}

// start returns a running or recent probe of path, or nil if too many probes are running.
func (w *Watcher) start(path string) *probe {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p := w.running[path]; p != nil {
		return p
	}
	if p := w.results[path]; p != nil && time.Since(p.ended) < resultLifetime {
		return p
	}
	if len(w.running) >= maxRunning {
		return nil
	}
	p := &probe{started: time.Now(), done: make(chan struct{})}
	w.running[path] = p
	go w.run(path, p)
	return p
}

func (w *Watcher) run(path string, p *probe) {
	defer close(p.done)
	p.err = w.call(path)
	for p.err == unix.EINTR {
		p.err = w.call(path)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	p.ended = time.Now()
	delete(w.running, path)
	if len(w.results) >= maxResults {
		clear(w.results)
	}
	w.results[path] = p
}

// Blocked returns the sorted prefixes whose probes have not returned within BlockedAfter.
func (w *Watcher) Blocked() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	paths := slices.Sorted(maps.Keys(w.running))
	return slices.DeleteFunc(paths, func(path string) bool { return time.Since(w.running[path].started) < BlockedAfter })
}

// IsBlocked reports whether the file system of path does not respond within BlockedAfter. Each call
// can leave a blocked thread, so use it only for a fixed set of paths.
func IsBlocked(path string) bool {
	return New().Check(context.Background(), []string{path}, BlockedAfter) != ""
}
