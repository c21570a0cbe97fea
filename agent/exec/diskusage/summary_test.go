package diskusage

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// TestDiskUsageScanCoversNestedDirsUpToEntryLimit summarizes nested directories with more entries
// than one read batch, and checks that the scan stops at the entry limit.
func TestDiskUsageScanCoversNestedDirsUpToEntryLimit(t *testing.T) {
	const files = 2048
	dir := t.TempDir()
	newest := time.Unix(4_000_000_000, 0)
	for i := range files {
		sub := filepath.Join(dir, strconv.Itoa(i%3))
		if err := os.MkdirAll(sub, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(sub, strconv.Itoa(i)), []byte("abc"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Chtimes(filepath.Join(dir, "1", "700"), newest, newest); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/", filepath.Join(dir, "2", "root")); err != nil {
		t.Fatal(err)
	}
	whole := Summarize(dir, 10_000)
	if whole.Files != files+1 || whole.Bytes != 3*files+1 || !whole.Newest.Equal(newest) || whole.Truncated {
		t.Errorf("Summarize() = %+v, want %d files, %d bytes, the newest time and no truncation", whole, files+1, 3*files+1)
	}
	if part := Summarize(dir, 100); !part.Truncated || part.Files > 100 || part.Files == 0 {
		t.Errorf("Summarize() with a limit of 100 entries = %+v, want a truncated summary of 1 to 100 files", part)
	}
	if none := Summarize(filepath.Join(dir, "gone"), 100); none != (Summary{}) {
		t.Errorf("Summarize() for a missing directory = %+v, want an empty summary", none)
	}
}

func TestSummaryOfNamedPipeIsEmpty(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o644); err != nil {
		t.Fatal(err)
	}
	if got := Summarize(pipe, 100); got != (Summary{}) {
		t.Errorf("Summarize(pipe) = %+v, want an empty summary", got)
	}
}

func TestScansOmitOtherUsersPrivateDirsButNotLockedOwnDirs(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	const taskUser, otherUser, size = 65534, 65533, 1 << 20
	dir := t.TempDir()
	work := dir + "/work"
	if err := errors.Join(os.MkdirAll(work+"/locked", 0o700), os.Mkdir(work+"/foreign", 0o700),
		os.WriteFile(work+"/locked/file", make([]byte, size), 0o644), os.WriteFile(work+"/foreign/file", make([]byte, 2*size), 0o644), os.Chmod(work+"/locked", 0),
		os.Chown(work, taskUser, taskUser), os.Chown(work+"/locked", taskUser, taskUser), os.Chown(work+"/foreign", otherUser, otherUser)); err != nil {
		t.Fatal(err)
	}
	if got := Summarize(dir, 100).Bytes; got != size {
		t.Errorf("Summarize counted %d bytes, want %d", got, size)
	}
	if got, err := AllocatedBytes([]string{work}, nil); err != nil || got < size || got >= 2*size {
		t.Errorf("AllocatedBytes = %d, %v, want about %d", got, err, size)
	}
}
