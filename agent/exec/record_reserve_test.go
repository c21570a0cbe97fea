package exec

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// fillFileSystem writes to a small file system until it is full.
func fillFileSystem(t *testing.T, dir string) {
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

func TestRecordsAreWrittenOnFullDisk(t *testing.T) {
	dir := t.TempDir()
	if err := unix.Mount("lastword", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skip("no file system can be mounted here: ", err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()
	if err := reserveRecordSpace(dir); err != nil {
		t.Fatal(err)
	}
	fillFileSystem(t, dir)
	if err := os.Mkdir(filepath.Join(dir, "late"), 0o700); err == nil {
		if err := reserveRecordSpace(filepath.Join(dir, "late")); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("reserveRecordSpace() on a full disk returned %v, want ENOSPC", err)
		}
	}
	want := TaskIdentity{TaskID: "fill-1.e1.r0", PID: 4711}
	if err := writeReservedJSON(dir, identityFile, want); err != nil {
		t.Fatal(err)
	}
	var got TaskIdentity
	if _, err := readJSON(dir, identityFile, &got); err != nil || got != want {
		t.Errorf("identity.json has %+v (error %v), want %+v", got, err, want)
	}
	fillFileSystem(t, dir) // the short record has freed a part of its reservation
	record := bytes.Repeat([]byte("x"), reservedBytes)
	if err := writeToReservedSpace(dir, "exit.json", record); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "exit.json")); err != nil || !bytes.Equal(got, record) {
		t.Errorf("exit.json has %d bytes (error %v), want the whole record of %d bytes", len(got), err, len(record))
	}
}

func TestExitRecordMustFitReservedDiskSpace(t *testing.T) {
	dir := t.TempDir()
	if err := writeToReservedSpace(dir, "exit.json", []byte("{}")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("writeToReservedSpace() without a reservation returned %v, want ErrNotExist", err)
	}
	if err := reserveRecordSpace(dir); err != nil {
		t.Fatal(err)
	}
	if err := writeToReservedSpace(dir, "exit.json", make([]byte, reservedBytes+1)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("writeToReservedSpace() with an oversized record returned %v, want ErrNotExist", err)
	}
	if err := writeToReservedSpace(dir, "exit.json", []byte("{}")); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "exit.json")); string(got) != "{}" {
		t.Errorf("exit.json contains %q (error %v), want \"{}\"", got, err)
	}
}
