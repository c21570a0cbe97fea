package taskenv

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/diskusage"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

const (
	cacheTrimInterval = 10 * time.Minute
	cacheDiskDivisor  = 10 // by default, the caches may use 1/10 of their file system
	// The pause after a trim is at least this many times the trim's duration.
	cacheTrimPauseFactor = 20
	statBlockBytes       = 512
)

// DownloadCaches manages the directories in which libraries cache downloads and compiled code
// across tasks. Each combination of queue, job owner and Unix user has its own cache. The sandbox
// hides the other caches. Without the sandbox, tasks can neither list the parent directory nor
// guess the cache names.
//
// A DownloadCaches is safe for concurrent use.
type DownloadCaches struct {
	Dir      string // absolute path of the parent directory
	MaxBytes int64  // limit on the total size of all caches
	Log      *slog.Logger

	secret []byte // HMAC key for the cache names

	mu     sync.Mutex
	closed string // name of a cache withheld from new tasks while it is trimmed or too large
}

// NewDownloadCaches creates the parent directory of the caches. bytes limits their total size, and
// 0 means 10% of the file system.
func NewDownloadCaches(dir string, bytes int64, log *slog.Logger) (*DownloadCaches, error) {
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return nil, fmt.Errorf("cannot create the cache directory: %w", err)
	}
	if err := os.Chmod(dir, 0o711); err != nil {
		return nil, fmt.Errorf("cannot create the cache directory: %w", err)
	}
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); bytes == 0 && err != nil {
		return nil, fmt.Errorf("cannot determine the size of the cache disk: %w", err)
	}
	secret, err := loadOrCreateCacheSecret(dir)
	return &DownloadCaches{Dir: dir, MaxBytes: cmp.Or(bytes, int64(disk.Blocks)*disk.Bsize/cacheDiskDivisor), Log: log, secret: secret}, err
}

// loadOrCreateCacheSecret returns the secret stored in dir, creating it if necessary.
func loadOrCreateCacheSecret(dir string) ([]byte, error) {
	path := filepath.Join(dir, "secret")
	if secret, err := os.ReadFile(path); err == nil && len(secret) > 0 {
		return secret, nil
	}
	secret := []byte(rand.Text())
	if err := os.WriteFile(path, secret, 0o600); err != nil {
		return nil, fmt.Errorf("cannot write the secret key of the cache directory: %w", err)
	}
	return secret, nil
}

// cacheDirName returns the unguessable name of the cache for a Unix user, queue and job owner.
func (c *DownloadCaches) cacheDirName(uid int, queue, owner string) string {
	const letters = 16
	// Queue names cannot contain "+".
	name := fmt.Sprintf("%d.%s", uid, strings.ReplaceAll(cmp.Or(queue, "default"), "/", "+"))
	h := hmac.New(sha256.New, c.secret)
	h.Write([]byte(name + "\x00" + owner))
	return name + "." + hex.EncodeToString(h.Sum(nil))[:letters]
}

// QuotaOnFilesystem returns MaxBytes if the caches are on the same file system as dirPath, and
// otherwise 0.
func (c *DownloadCaches) QuotaOnFilesystem(dirPath string) int64 {
	if c == nil {
		return 0
	}
	var here, there unix.Stat_t
	if unix.Stat(c.Dir, &here) != nil || unix.Stat(dirPath, &there) != nil || here.Dev != there.Dev {
		return 0
	}
	return c.MaxBytes
}

// attachCache links the cache of the task's queue and owner into the task directory. A job that
// sets its own HOME keeps its caches there instead. If no cache is available, the task runs without a
// shared cache.
func (s Site) attachCache(a *pb.Assignment) {
	if _, own := a.GetRole().GetEnv()["HOME"]; own || s.Caches == nil {
		return
	}
	uid, gid, err := s.OwnerIDs(a)
	if err != nil {
		return // the shim reports the error with more context
	}
	owner := uid
	if owner < 0 {
		owner = os.Geteuid()
	}
	if err := s.Caches.createAndLinkCache(s.Caches.cacheDirName(owner, a.GetQueue(), a.GetOwner()), filepath.Join(s.TaskDir(a.GetTask().GetId()), cacheLinkName), uid, gid); err != nil {
		s.Caches.Log.Warn("failed to set up the download cache; the task runs without a cache", "task", a.GetTask().GetId(), "error", err)
	}
}

// createAndLinkCache creates the named cache if necessary and a symlink to it at link. It does
// nothing if the cache is closed.
func (c *DownloadCaches) createAndLinkCache(name, link string, uid, gid int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed == name {
		return nil
	}
	dirPath := filepath.Join(c.Dir, name)
	if err := os.Mkdir(dirPath, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if uid >= 0 {
		if err := os.Lchown(dirPath, uid, gid); err != nil {
			return err
		}
	}
	if err := os.Symlink(dirPath, link); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// attachedCacheDir returns the cache used by the task in dir, or "" if there is none.
func attachedCacheDir(dir string) string {
	dirPath, _ := os.Readlink(filepath.Join(dir, cacheLinkName))
	return dirPath
}

// RunMaintenance periodically trims the caches, refreshes the short links and removes unused
// attempt directories until ctx is canceled.
func (s Site) RunMaintenance(ctx context.Context) {
	for {
		start := time.Now()
		s.RefreshShortLinks()
		s.removeUnusedAttemptDirs()
		if s.Caches != nil {
			s.trimCaches()
		}
		if ctxtime.Sleep(ctx, max(cacheTrimInterval, cacheTrimPauseFactor*time.Since(start))) != nil {
			return
		}
	}
}

// cacheEntry is a unit of eviction in a cache, such as one model.
type cacheEntry struct {
	cacheName, path string // path is relative to the cache
	bytes           int64
	lastUsed        time.Time // latest mtime or atime of the entry's files
}

// trimCaches evicts the least recently used entries until the caches fit in MaxBytes. It never
// evicts from a cache that a task is using, because a running process may still open any file
// there. If the caches remain too large, it withholds the largest cache from new tasks, so that the
// cache eventually becomes unused.
func (s Site) trimCaches() {
	c := s.Caches
	entries, total := []cacheEntry(nil), int64(0)
	sizes := map[string]int64{}
	dirs, _ := os.ReadDir(c.Dir)
	for _, f := range dirs {
		for _, t := range listCacheEntries(c.Dir, f.Name()) {
			entries, total, sizes[t.cacheName] = append(entries, t), total+t.bytes, sizes[t.cacheName]+t.bytes
		}
	}
	slices.SortStableFunc(entries, func(a, b cacheEntry) int { return a.lastUsed.Compare(b.lastUsed) })
	for _, t := range entries {
		if total <= c.MaxBytes {
			break
		}
		if !s.closeCacheIfUnused(t.cacheName) {
			continue
		}
		if err := removeCacheEntry(c.Dir, t); err != nil {
			c.Log.Warn("failed to evict a cache entry", "cache", t.cacheName, "path", t.path, "error", err)
			continue
		}
		total, sizes[t.cacheName] = total-t.bytes, sizes[t.cacheName]-t.bytes
	}
	largest := ""
	for _, f := range dirs {
		if total > c.MaxBytes && sizes[f.Name()] > sizes[largest] {
			largest = f.Name()
		}
	}
	if largest != "" {
		c.Log.Warn("the download caches exceed their size limit and are in use; new tasks will not use the largest cache", "cache", largest, "bytes", total, "limit", c.MaxBytes)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = largest
}

// closeCacheIfUnused withholds a cache from new tasks. It returns false if a task is using the
// cache.
func (s Site) closeCacheIfUnused(name string) bool {
	s.Caches.mu.Lock()
	defer s.Caches.mu.Unlock()
	for _, id := range s.unfinishedTaskIDs() {
		if attachedCacheDir(s.TaskDir(id)) == filepath.Join(s.Caches.Dir, name) {
			return false
		}
	}
	s.Caches.closed = name
	return true
}

// openCacheRoot opens a cache as an os.Root, so that symlinks created by tasks cannot lead out of
// it.
func openCacheRoot(dir, cacheName string) (*os.Root, error) {
	all, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer all.Close()
	return all.OpenRoot(cacheName)
}

func removeCacheEntry(dir string, t cacheEntry) error {
	root, err := openCacheRoot(dir, t.cacheName)
	if err != nil {
		return err
	}
	defer root.Close()
	return root.RemoveAll(t.path)
}

// listCacheEntries returns the entries of a cache. Each library's directory is one entry, because
// only the library knows which files belong together. In the Hugging Face cache, each model and
// dataset is an entry.
func listCacheEntries(dir, cacheName string) (entries []cacheEntry) {
	at := map[string]int{}
	_ = diskusage.WalkTaskDir(filepath.Join(dir, cacheName), func(e *taskfs.Entry) error {
		if e.Depth > diskusage.MaxDepth {
			return fs.SkipDir
		}
		name := cacheEntryForPath(path.Join(e.Dir, e.Name), e.IsDir())
		if e.Depth == 0 || name == "" {
			return nil
		}
		i, known := at[name]
		if !known {
			i = len(entries)
			at[name], entries = i, append(entries, cacheEntry{cacheName: cacheName, path: name})
		}
		entries[i].bytes += e.Stat.Blocks * statBlockBytes
		if used := time.Unix(max(e.Stat.Atim.Sec, e.Stat.Mtim.Sec), 0); !e.IsDir() && used.After(entries[i].lastUsed) {
			entries[i].lastUsed = used
		}
		return nil
	})
	slices.SortFunc(entries, func(a, b cacheEntry) int { return cmp.Compare(a.path, b.path) })
	return entries
}

// cacheEntryForPath returns the entry that contains the path p, or "" if p is a parent directory of
// entries.
func cacheEntryForPath(p string, isDir bool) string {
	parts, depth := strings.Split(p, "/"), 1
	if parts[0] == "huggingface" {
		depth = 3 // for example, huggingface/hub/models--org--name
	}
	if isDir && len(parts) < depth {
		return ""
	}
	return path.Join(parts[:min(len(parts), depth)]...)
}
