package allocations

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAllocationCountFileIsParsed(t *testing.T) {
	dir := t.TempDir()
	file := []byte{2, 1, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 1}
	if err := os.WriteFile(filepath.Join(dir, "17"), file, 0o644); err != nil {
		t.Fatal(err)
	}
	if got, err := Read(dir, 17); err != nil || got != (Count{Objects: 258, Bytes: 1<<56 + 5}) {
		t.Errorf("Read() = %+v, %v; want 258 objects and 1<<56+5 bytes", got, err)
	}
	if err := os.WriteFile(filepath.Join(dir, "18"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for pid, want := range map[int]string{18: "process 18 has not said what it allocated", 19: "read what process 19 has allocated: "} {
		if _, err := Read(dir, pid); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("Read() for process %d = %v, want an error that starts with %q", pid, err, want)
		}
	}
}
