package resourcepolicy

import "fmt"

// This file decides when a node's disk is too full or too damaged for new tasks, and how much space
// to free by deleting logs.

// DiskStats is a snapshot of a file system's usage.
type DiskStats struct {
	Bytes, FreeBytes int64 // Bytes is 0 if the statistics are unavailable
	Files, FreeFiles int64 // inode counts; Files is 0 if the file system has no inode limit
	ReadOnly         bool
}

// A node needs free space and inodes for its tasks' records and logs. The requirement is a fraction
// of the disk, with a cap.
const (
	minFreeDivisor        = 50        // 2% must be free
	requiredFreeBytesCap  = 256 << 20 // upper bound for large disks
	requiredFreeInodesCap = 1000
)

// BlockBytes is the minimum disk space that a file or directory occupies.
const BlockBytes = 4 << 10

// A node deletes old logs to maintain free headroom. The headroom is well above the threshold at
// which a full disk recovers, so that old logs cannot keep the node unfit.
const (
	headroomFactor    = 4 // multiple of the required free fraction
	maxHeadroomBytes  = 2 << 30
	maxHeadroomInodes = 100_000
)

// DiskBytesToFree returns how many bytes of old logs to delete, or 0 if there is enough headroom.
// Each missing inode counts as one block. The result includes 25% extra headroom, so that the next
// task does not trigger another deletion.
func DiskBytesToFree(d DiskStats) int64 {
	shortfall := func(headroom, free int64) int64 {
		if free >= headroom {
			return 0
		}
		return headroom + headroom/4 - free
	}
	return max(shortfall(min(d.Bytes/minFreeDivisor*headroomFactor, maxHeadroomBytes), d.FreeBytes),
		shortfall(min(d.Files/minFreeDivisor*headroomFactor, maxHeadroomInodes), d.FreeFiles)*BlockBytes)
}

// lowMarkDivisor sets the free space below which a node deletes old results. The content store evicts its
// caches at the same mark.
const lowMarkDivisor = 10

// DiskLowMark returns the free space below which a node deletes old results.
func DiskLowMark(d DiskStats) int64 { return d.Bytes / lowMarkDivisor }

// DiskBytesBelowLowMark returns how many more bytes must be free for 10% of the disk to be free.
func DiskBytesBelowLowMark(d DiskStats) int64 { return max(DiskLowMark(d)-d.FreeBytes, 0) }

// DiskBytesToFit returns how many more bytes must be free so that tasks can write the given number of bytes
// without filling the disk.
func DiskBytesToFit(d DiskStats, bytes int64) int64 {
	if d.Bytes <= 0 {
		return 0
	}
	return max(bytes+min(d.Bytes/minFreeDivisor, requiredFreeBytesCap)-d.FreeBytes, 0)
}

// DiskPressure evaluates disk usage with hysteresis, so that a disk near the threshold does not
// flap.
type DiskPressure struct{ full bool }

// Evaluate returns why the disk prevents new tasks, or "" if it does not. A full disk recovers once
// it has twice the required free space.
func (p *DiskPressure) Evaluate(d DiskStats) (reason string) {
	if d.Bytes <= 0 {
		return ""
	}
	need, files := min(d.Bytes/minFreeDivisor, requiredFreeBytesCap), min(d.Files/minFreeDivisor, requiredFreeInodesCap)
	if p.full {
		need, files = 2*need, 2*files
	}
	switch {
	case d.ReadOnly:
		reason = "the disk is read-only; check the kernel log, repair the file system and remount it"
	case d.FreeBytes < need || d.FreeBytes == 0:
		reason = fmt.Sprintf("the disk is full: %d MiB of %d MiB are free, but %d MiB are required; free space in the agent's data directory", d.FreeBytes>>20, d.Bytes>>20, max(need>>20, 1))
	case d.FreeFiles < files:
		reason = fmt.Sprintf("the disk has only %d free inodes, but %d are required; delete files to free inodes", d.FreeFiles, files)
	}
	p.full = reason != ""
	return reason
}
