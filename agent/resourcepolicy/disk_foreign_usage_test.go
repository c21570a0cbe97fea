package resourcepolicy

import "testing"

// TestDiskUsageOfOtherProgramsIsEstimatedFromFreeSpace uses a 1,000 GiB disk, of which 800 GiB are offered
// to tasks. The rows are successive measurements of that disk.
func TestDiskUsageOfOtherProgramsIsEstimatedFromFreeSpace(t *testing.T) {
	const gib = 1 << 30
	previous := int64(0)
	for _, c := range []struct {
		what             string
		free, held, want int64 // All three values are in GiB.
	}{
		{"nothing lies there", 1000, 0, 0},
		{"others have what they may", 801, 0, 0},
		{"others have more", 700, 0, 104},
		{"a little less than that", 703, 0, 104},
		{"a little more, which is another step", 694, 0, 108},
		{"tasks have written what they were promised", 194, 500, 108},
		{"much is free again", 780, 0, 24},
		{"the disk is full", 0, 0, 800},
		{"full of what tasks were promised", 0, 801, 0},
	} {
		previous = ForeignDiskUsage(DiskStats{Bytes: 1000 * gib, FreeBytes: c.free * gib}, 800*gib, c.held*gib, previous)
		if previous != c.want*gib {
			t.Errorf("%s: ForeignDiskUsage() = %d GiB, want %d GiB", c.what, previous/gib, c.want)
		}
	}
	if got := ForeignDiskUsage(DiskStats{}, 800*gib, 0, 0); got != 0 {
		t.Errorf("ForeignDiskUsage() for unknown disk statistics = %d, want 0", got)
	}
}
