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

func cacheSite(t *testing.T, bytes int64) Site {
	t.Helper()
	c, err := NewDownloadCaches(filepath.Join(t.TempDir(), "caches"), bytes, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return Site{TasksDir: t.TempDir(), Caches: c}
}

// cacheFor prepares a task in the given queue, and returns the task's download cache directory.
func cacheFor(t *testing.T, s Site, id, queue string, env map[string]string) string {
	t.Helper()
	a := shellTask(t, id, "true")
	a.Queue, a.Role.Env = queue, env
	spec, err := s.Prepare(a, 1)
	if err != nil {
		t.Fatal(err)
	}
	if cache := processsetup.Getenv(spec.Env, "XDG_CACHE_HOME"); cache != spec.CacheDir && env["XDG_CACHE_HOME"] == "" {
		t.Errorf("the task is told of %q and given %q", cache, spec.CacheDir)
	}
	return spec.CacheDir
}

func TestDownloadCacheIsSharedOnlyWithinQueue(t *testing.T) {
	s := cacheSite(t, gib)
	vision := cacheFor(t, s, "j-1.e1.r0", "vision/detection", nil)
	if again := cacheFor(t, s, "j-1.e2.r0", "vision/detection", nil); vision == "" || again != vision {
		t.Errorf("two tasks of one queue have %q and %q", vision, again)
	}
	if other := cacheFor(t, s, "j-1.e3.r0", "vision", nil); other == vision || filepath.Dir(other) != s.Caches.Dir {
		t.Errorf("another queue has %q", other)
	}
	if own := cacheFor(t, s, "j-1.e4.r0", "vision", map[string]string{"HOME": "/home/me"}); own != "" {
		t.Errorf("a job with a home of its own has %q", own)
	}
	colleague := shellTask(t, "j-1.e5.r0", "true")
	colleague.Queue, colleague.Owner = "vision/detection", "ann"
	if spec, err := s.Prepare(colleague, 1); err != nil || spec.CacheDir == "" || spec.CacheDir == vision {
		t.Errorf("another owner in the queue has the cache %q (%v)", spec.CacheDir, err)
	}
	restarted, err := NewDownloadCaches(s.Caches.Dir, gib, s.Caches.Log)
	if err != nil {
		t.Fatal(err)
	}
	if name := filepath.Base(vision); restarted.cacheDirName(os.Geteuid(), "vision/detection", "") != name || cacheSite(t, gib).Caches.cacheDirName(os.Geteuid(), "vision/detection", "") == name {
		t.Errorf("%s is forgotten by the next agent, or known on another node", name)
	}
	if info, err := os.Stat(s.Caches.Dir); err != nil || info.Mode().Perm() != 0o711 {
		t.Errorf("the names can be listed: %v %v", info, err)
	}
	if info, err := os.Stat(vision); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("others can enter: %v %v", info, err)
	}
}

// TestModelCacheEvictsOldestUnusedModels checks that trimming deletes whole models, oldest first. It
// must not touch a cache that a task is using or follow symlinks.
func TestModelCacheEvictsOldestUnusedModels(t *testing.T) {
	const size = 1 << 20
	s := cacheSite(t, 5*size/2)
	outside := filepath.Join(t.TempDir(), "precious")
	if err := os.WriteFile(outside, make([]byte, size), 0o600); err != nil {
		t.Fatal(err)
	}
	cache := cacheFor(t, s, first, "q", nil)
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
	left := func() (found []string) {
		for _, pattern := range []string{"*/[no]*", "huggingface/hub/*"} {
			paths, _ := filepath.Glob(filepath.Join(cache, pattern))
			for _, p := range paths {
				found = append(found, strings.TrimPrefix(p, cache+"/"))
			}
		}
		return found
	}
	s.trimCaches()
	if got := left(); len(got) != 4 {
		t.Errorf("a cache in use has lost something: %v is left", got)
	}
	if other := cacheFor(t, s, "j-1.e3.r0", "q", nil); other != "" {
		t.Errorf("a cache that is too large is given to a new task: %s", other)
	}
	if err := s.RecordExit(first, exec.Exit{State: exec.Succeeded}); err != nil {
		t.Fatal(err)
	}
	s.trimCaches()
	if got, want := left(), []string{"pip/new", "huggingface/hub/models--b"}; !slices.Equal(got, want) {
		t.Errorf("%v is left, want %v", got, want)
	}
	if _, err := os.Stat(outside); err != nil {
		t.Errorf("what a link leads to has gone: %v", err)
	}
	if again := cacheFor(t, s, "j-1.e4.r0", "q", nil); again != cache {
		t.Errorf("the cache has room again, and a new task has %q", again)
	}
}
