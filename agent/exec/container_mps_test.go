package exec

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestContainerCanAccessCUDAMPS checks that a task in a container can access the resources that
// CUDA's Multi-Process Service (MPS) shares with its clients.
func TestContainerCanAccessCUDAMPS(t *testing.T) { forEachRuntime(t, checkContainerReachesMPS) }

func checkContainerReachesMPS(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	dir, pipes := newTaskDir(t, d), t.TempDir()
	shared, err := os.CreateTemp("/dev/shm", "cuda.shm.")
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(shared.Name())
	if err := errors.Join(shared.Close(), os.WriteFile(filepath.Join(pipes, "control"), []byte("listens\n"), 0o644)); err != nil {
		t.Fatal(err)
	}
	h := startContainerTask(t, d, e, dir, "cat "+pipes+"/control && ls "+shared.Name(), func(s *Spec) { s.SharedDirs = []string{pipes, "/dev/shm"} })
	if end := waitForTaskExit(t, h); end.State != Succeeded || !strings.Contains(readTaskLog(t, dir), "listens\n"+shared.Name()) {
		t.Errorf("the container ended with %+v and printed %q, want success with access to the MPS directory", end, readTaskLog(t, dir))
	}
}
