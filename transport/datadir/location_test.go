package datadir

import (
	"os"
	"testing"
)

func TestPlaceholderHardwareUUIDsAreRecognized(t *testing.T) {
	for id, want := range map[string]bool{"": true, "00000000-0000-0000-0000-000000000000": true, "ffffffff-ffff-ffff-ffff-ffffffffffff": true,
		"03000200-0400-0500-0006-000700080009": true, "4c4c4544-0042-3010-8051-b4c04f4c4d32": false} {
		if isPlaceholderUUID(id) != want {
			t.Errorf("isPlaceholderUUID(%q) = %v, want %v", id, !want, want)
		}
	}
}

// A directory keeps its file ID when it is renamed. A new directory with the old name has a
// different ID.
func TestDirectoryFileIDSurvivesRename(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/a", 0o700); err != nil {
		t.Fatal(err)
	}
	first := CurrentLocation(dir + "/a")
	if first.FileID == "" || first.BootID == "" || InodeFromFileID(first.FileID) == "" {
		t.Fatalf("CurrentLocation() = %+v, want a boot ID and a file ID with an inode", first)
	}
	if err := os.Rename(dir+"/a", dir+"/b"); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(dir+"/a", 0o700); err != nil {
		t.Fatal(err)
	}
	if current := CurrentLocation(dir + "/b"); current.FileID != first.FileID || InodeFromFileID(current.FileID) != InodeFromFileID(first.FileID) {
		t.Errorf("CurrentLocation() after a rename = %+v, want the file ID of %+v", current, first)
	}
	if current := CurrentLocation(dir + "/a"); current.FileID == first.FileID || InodeFromFileID(current.FileID) == InodeFromFileID(first.FileID) {
		t.Errorf("CurrentLocation() of a new directory with the old name = %+v, want a file ID different from %+v", current, first)
	}
}
