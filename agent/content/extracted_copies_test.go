package content

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"llmos/agent/checkpoint"
)

// newTaskLayersDir creates the layers directory of a new task.
func newTaskLayersDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "env")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestConcurrentTasksUnpackAnEnvironmentOnce(t *testing.T) {
	copies := newExtractedCopies(t.TempDir())
	var attempts, failures atomic.Int32
	var tasks sync.WaitGroup
	for range 8 {
		user := newTaskLayersDir(t)
		tasks.Go(func() {
			_, err := copies.acquire(t.Context(), "a", user, func(root string) (copyRecord, error) {
				if err := os.Mkdir(root, 0o700); err != nil || attempts.Add(1) > 1 {
					return copyRecord{}, err
				}
				return copyRecord{}, errors.New("the task was stopped")
			})
			if err != nil {
				failures.Add(1)
			}
		})
	}
	if tasks.Wait(); attempts.Load() != 2 || failures.Load() != 1 {
		t.Errorf("unpacking the environment took %d attempts with %d failures, want 2 attempts with 1 failure",
			attempts.Load(), failures.Load())
	}
}

func TestOnlyUnusedEnvironmentsAreEvicted(t *testing.T) {
	dir, user := t.TempDir(), newTaskLayersDir(t)
	root, err := newExtractedCopies(dir).acquire(t.Context(), "a", user, func(root string) (copyRecord, error) {
		return copyRecord{Bytes: 10}, os.Mkdir(root, 0o700)
	})
	if err != nil {
		t.Fatal(err)
	}
	restarted := newExtractedCopies(dir)
	check := func(what string, budget int64, isStored, want bool) {
		t.Helper()
		restarted.evict(budget, func(checkpoint.Digest) bool { return isStored })
		if _, err := os.Stat(root); (err == nil) != want {
			t.Fatalf("%s: the copy exists: %v, want %v", what, !want, want)
		}
	}
	check("in use", 0, false, true)
	if err := os.Remove(user); err != nil {
		t.Fatal(err)
	}
	if check("unused and within the budget", 10, true, true); restarted.idleBytes != 10 {
		t.Errorf("idleBytes = %d, want 10", restarted.idleBytes)
	}
	check("unused and over the budget", 9, true, false)
	if entries, _ := os.ReadDir(dir); len(entries) > 0 {
		t.Errorf("the environments directory contains %v after eviction, want it empty", entries)
	}
}
