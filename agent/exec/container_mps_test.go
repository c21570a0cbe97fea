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
func TestContainerCanAccessCUDAMPS(t *testing.T) { eachEngine(t, checkContainerReachesMPS) }

func checkContainerReachesMPS(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
	dir, pipes := taskDir(t, d), t.TempDir()
	shared, err := os.CreateTemp("/dev/shm", "cuda.shm.")
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(shared.Name())
	if err := errors.Join(shared.Close(), os.WriteFile(filepath.Join(pipes, "control"), []byte("listens\n"), 0o644)); err != nil {
		t.Fatal(err)
	}
	h := contain(t, d, e, dir, "cat "+pipes+"/control && ls "+shared.Name(), func(s *Spec) { s.SharedDirs = []string{pipes, "/dev/shm"} })
	if end := awaitExit(t, h); end.State != Succeeded || !strings.Contains(output(t, dir), "listens\n"+shared.Name()) {
		t.Errorf("got %+v, said %s", end, output(t, dir))
	}
}
