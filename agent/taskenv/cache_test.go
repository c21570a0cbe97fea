package taskenv

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
)

func newSiteWithCache(t *testing.T, bytes int64) Site {
	t.Helper()
	c, err := NewDownloadCaches(filepath.Join(t.TempDir(), "caches"), bytes, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return Site{TasksDir: t.TempDir(), Caches: c}
}

// prepareAndGetCacheDir prepares a task in the given queue, and returns the task's download cache
// directory.
func prepareAndGetCacheDir(t *testing.T, s Site, id, queue string, env map[string]string) string {
	t.Helper()
	a := shellTask(t, id, "true")
	a.Queue, a.Role.Env = queue, env
	spec, err := s.Prepare(a, 1)
	if err != nil {
		t.Fatal(err)
	}
	if cache := processsetup.Getenv(spec.Env, "XDG_CACHE_HOME"); cache != spec.CacheDir && env["XDG_CACHE_HOME"] == "" {
		t.Errorf("XDG_CACHE_HOME = %q, want the task's cache directory %q", cache, spec.CacheDir)
	}
	return spec.CacheDir
}

func TestDownloadCacheIsSharedOnlyWithinQueue(t *testing.T) {
	s := newSiteWithCache(t, gib)
	vision := prepareAndGetCacheDir(t, s, "j-1.e1.r0", "vision/detection", nil)
	if again := prepareAndGetCacheDir(t, s, "j-1.e2.r0", "vision/detection", nil); vision == "" || again != vision {
		t.Errorf("two tasks of one queue have the caches %q and %q, want the same directory", vision, again)
	}
	if other := prepareAndGetCacheDir(t, s, "j-1.e3.r0", "vision", nil); other == vision || filepath.Dir(other) != s.Caches.Dir {
		t.Errorf("a task of another queue has the cache %q, want its own directory under %s", other, s.Caches.Dir)
	}
	if own := prepareAndGetCacheDir(t, s, "j-1.e4.r0", "vision", map[string]string{"HOME": "/home/me"}); own != "" {
		t.Errorf("a job that sets HOME has the cache %q, want none", own)
	}
	colleague := shellTask(t, "j-1.e5.r0", "true")
	colleague.Queue, colleague.Owner = "vision/detection", "ann"
	if spec, err := s.Prepare(colleague, 1); err != nil || spec.CacheDir == "" || spec.CacheDir == vision {
		t.Errorf("another owner in the queue has the cache %q (error %v), want a separate directory", spec.CacheDir, err)
	}
	restarted, err := NewDownloadCaches(s.Caches.Dir, gib, s.Caches.Log)
	if err != nil {
		t.Fatal(err)
	}
	if name := filepath.Base(vision); restarted.cacheDirName(os.Geteuid(), "vision/detection", "") != name || newSiteWithCache(t, gib).Caches.cacheDirName(os.Geteuid(), "vision/detection", "") == name {
		t.Errorf("cacheDirName() changed across a restart or repeats on another node, want %s only on this node", name)
	}
	if info, err := os.Stat(s.Caches.Dir); err != nil || info.Mode().Perm() != 0o711 {
		t.Errorf("Stat() of the caches directory = %v, %v; want mode 0711", info, err)
	}
	if info, err := os.Stat(vision); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("Stat() of a queue's cache = %v, %v; want mode 0700", info, err)
	}
}

// TestModelCacheEvictsOldestUnusedModels checks that trimming deletes whole models, oldest first. It
// must not touch a cache that a task is using or follow symlinks.
func TestModelCacheEvictsOldestUnusedModels(t *testing.T) {
	const size = 1 << 20
	s := newSiteWithCache(t, 5*size/2)
	outside := filepath.Join(t.TempDir(), "precious")
	if err := os.WriteFile(outside, make([]byte, size), 0o600); err != nil {
		t.Fatal(err)
	}
	cache := prepareAndGetCacheDir(t, s, firstAttemptTaskID, "q", nil)
	for age, path := range []string{"pip/new", "huggingface/hub/models--b/blobs/1", "huggingface/hub/models--a/blobs/1", "vllm/old"} {
		file := filepath.Join(cache, path)
		used := time.Now().Add(-time.Duration(age+1) * time.Hour)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, make([]byte, size), 0o600), os.Chtimes(file, used, used)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.Symlink(outside, filepath.Join(cache, "link")), os.Symlink(filepath.Dir(outside), filepath.Join(cache, "huggingface/datasets"))); err != nil {
		t.Fatal(err)
	}
	remainingEntries := func() (found []string) {
		for _, pattern := range []string{"*/[no]*", "huggingface/hub/*"} {
			paths, _ := filepath.Glob(filepath.Join(cache, pattern))
			for _, p := range paths {
				found = append(found, strings.TrimPrefix(p, cache+"/"))
			}
		}
		return found
	}
	s.trimCaches()
	if got := remainingEntries(); len(got) != 4 {
		t.Errorf("a cache in use has the entries %v after eviction, want all 4", got)
	}
	if other := prepareAndGetCacheDir(t, s, "j-1.e3.r0", "q", nil); other != "" {
		t.Errorf("a new task got the oversized cache %s, want no cache", other)
	}
	if err := s.RecordExit(firstAttemptTaskID, exec.Exit{State: exec.Succeeded}); err != nil {
		t.Fatal(err)
	}
	s.trimCaches()
	if got, want := remainingEntries(), []string{"pip/new", "huggingface/hub/models--b"}; !slices.Equal(got, want) {
		t.Errorf("the cache has the entries %v after eviction, want %v", got, want)
	}
	if _, err := os.Stat(outside); err != nil {
		t.Errorf("Stat() of a symlink's target returned %v after eviction, want the target kept", err)
	}
	if again := prepareAndGetCacheDir(t, s, "j-1.e4.r0", "q", nil); again != cache {
		t.Errorf("a new task got the cache %q after eviction, want %q", again, cache)
	}
}
