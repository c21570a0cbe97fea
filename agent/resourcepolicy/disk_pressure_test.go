package resourcepolicy

import "testing"

// The rows are successive measurements of one disk.
func TestDiskPressureIsSetWhenFullAndClearedOnRecovery(t *testing.T) {
	const gib = 1 << 30
	var w DiskPressure
	for _, c := range []struct {
		what string
		disk DiskStats
		want string
	}{
		{"nothing is known", DiskStats{}, ""},
		{"room", DiskStats{Bytes: 1000 * gib, FreeBytes: gib}, ""},
		{"a little less than it needs", DiskStats{Bytes: 1000 * gib, FreeBytes: 255 << 20},
			"the disk is full: 255 MiB of 1024000 MiB are free, but 256 MiB are required; free space in the agent's data directory"},
		{"a little more, which is not enough yet", DiskStats{Bytes: 1000 * gib, FreeBytes: 257 << 20},
			"the disk is full: 257 MiB of 1024000 MiB are free, but 512 MiB are required; free space in the agent's data directory"},
		{"twice as much", DiskStats{Bytes: 1000 * gib, FreeBytes: 512 << 20}, ""},
		{"a little more than it needs, from above", DiskStats{Bytes: 1000 * gib, FreeBytes: 257 << 20}, ""},
		{"a small disk needs less", DiskStats{Bytes: 40 << 20, FreeBytes: 1 << 20}, ""},
		{"a small one that is full", DiskStats{Bytes: 40 << 20},
			"the disk is full: 0 MiB of 40 MiB are free, but 1 MiB are required; free space in the agent's data directory"},
		{"room, and no files", DiskStats{Bytes: gib, FreeBytes: gib, Files: 1 << 20, FreeFiles: 0}, "the disk has only 0 free inodes, but 2000 are required; delete files to free inodes"},
		{"a file system that counts no files", DiskStats{Bytes: gib, FreeBytes: gib}, ""},
		{"read-only", DiskStats{Bytes: gib, FreeBytes: gib, ReadOnly: true}, "the disk is read-only; check the kernel log, repair the file system and remount it"},
	} {
		if got := w.Evaluate(c.disk); got != c.want {
			t.Errorf("%s: DiskPressure.Evaluate() = %q, want %q", c.what, got, c.want)
		}
	}
}

// TestFreeingRequestedBytesClearsDiskPressure checks, for disks of every size, that freeing the requested
// number of bytes is enough for a full disk to become usable again.
func TestFreeingRequestedBytesClearsDiskPressure(t *testing.T) {
	for size := int64(16 << 20); size < 1<<46; size += size / 2 {
		for free := int64(1); free < size; free += free/4 + 1 {
			d := DiskStats{Bytes: size, FreeBytes: free}
			d.FreeBytes += DiskBytesToFree(d)
			if w := (DiskPressure{full: true}); w.Evaluate(d) != "" || DiskBytesToFree(d) != 0 {
				t.Fatalf("a disk of %d bytes went from %d to %d free bytes and reports the pressure %q, want none and nothing more to free",
					size, free, d.FreeBytes, w.Evaluate(d))
			}
		}
	}
	if got := DiskBytesToFree(DiskStats{}); got != 0 {
		t.Errorf("DiskBytesToFree() for unknown disk statistics = %d, want 0", got)
	}
}
