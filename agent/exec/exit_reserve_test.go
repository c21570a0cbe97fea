package exec

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// fill writes to a small file system until it is full.
func fill(t *testing.T, dir string) {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, "fill"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for err == nil {
		_, err = f.Write(make([]byte, 512))
	}
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
}

func TestExitRecordIsWrittenOnFullDisk(t *testing.T) {
	dir := t.TempDir()
	if err := unix.Mount("lastword", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skip("no file system can be mounted here: ", err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()
	if err := reserveExitSpace(dir); err != nil {
		t.Fatal(err)
	}
	fill(t, dir)
	if err := os.Mkdir(filepath.Join(dir, "late"), 0o700); err == nil {
		if err := reserveExitSpace(filepath.Join(dir, "late")); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("room is reserved on a full disk: %v", err)
		}
	}
	record := bytes.Repeat([]byte("x"), exitReserveBytes)
	if err := writeToReservedSpace(dir, "exit.json", record); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "exit.json")); err != nil || !bytes.Equal(got, record) {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

func TestExitRecordMustFitReservedDiskSpace(t *testing.T) {
	dir := t.TempDir()
	if err := writeToReservedSpace(dir, "exit.json", []byte("{}")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without room: %v", err)
	}
	if err := reserveExitSpace(dir); err != nil {
		t.Fatal(err)
	}
	if err := writeToReservedSpace(dir, "exit.json", make([]byte, exitReserveBytes+1)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a record that is too long: %v", err)
	}
	if err := writeToReservedSpace(dir, "exit.json", []byte("{}")); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "exit.json")); string(got) != "{}" {
		t.Errorf("%q, %v", got, err)
	}
}
