package nodestatus

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

// This file keeps disk space with which a task that mounts a volume can start on a full disk. The reserve has
// many parts, because the task that gets one may fill the disk again, as the retry of a failed job does.

const (
	reserveDirName = "reserve"
	// reservePartBytes and reservePartInodes cover the journal entry, the directory and the records of one task.
	reservePartBytes  = 256 << 10
	reservePartInodes = 32
	// The reserve takes 1/reserveDiskDivisor of the disk, within these bounds.
	reserveDiskDivisor = 50
	minReserveParts    = 8
	maxReserveParts    = 16
	// The reserve grows only while the disk has space for this many starts, so it never takes a released part back.
	refillHeadroomStarts = 4
)

// diskReserve is a directory of numbered parts. It exists only on a node that has had a task with a volume.
type diskReserve struct {
	dir string
	mu  sync.Mutex
}

// PrepareDiskFor keeps or releases reserved disk space before anything is written for a task. It reports
// whether the task has volumes and starts on a full disk.
func (m *Monitor) PrepareDiskFor(a *pb.Assignment) (isDiskFull bool) {
	if len(a.GetVolumes()) == 0 {
		return false
	}
	m.reserve.releaseForStart()
	if err := os.Mkdir(m.reserve.dir, 0o700); err == nil {
		m.reserve.refill() // the task could fill the disk before the next poll
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lacksDiskSpace()
}

// hasSpaceForStarts reports whether the disk has the space and the inodes with which that many tasks can start.
func hasSpaceForStarts(d device.DiskStats, starts int64) bool {
	hasInodes := d.Files == 0 || d.FreeFiles >= starts*reservePartInodes
	return hasInodes && d.FreeBytes >= starts*reservePartBytes
}

// refill adds the missing parts, as far as the disk has space. The next call repeats a failed write.
func (r *diskReserve) refill() {
	r.mu.Lock()
	defer r.mu.Unlock()
	parts, err := os.ReadDir(r.dir)
	if err != nil {
		return
	}
	want := reservePartsFor(device.StatDisk(r.dir))
	for i := len(parts); i < int(want) && hasSpaceForStarts(device.StatDisk(r.dir), refillHeadroomStarts); i++ {
		if err := writeReservePart(r.partPath(i)); err != nil {
			_ = os.RemoveAll(r.partPath(i))
			return
		}
	}
}

// reservePartsFor returns the number of parts in the complete reserve of a disk.
func reservePartsFor(d device.DiskStats) int64 {
	parts := d.Bytes / reserveDiskDivisor / reservePartBytes
	if d.Files > 0 {
		parts = min(parts, d.Files/reserveDiskDivisor/reservePartInodes)
	}
	return min(max(parts, minReserveParts), maxReserveParts)
}

// writeReservePart creates a directory with one file that has the part's bytes, and empty files for its inodes.
func writeReservePart(dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	data := make([]byte, reservePartBytes)
	_, _ = rand.Read(data) // a file system can compress zeros
	for i := range reservePartInodes - 1 {
		if err := os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), data, 0o600); err != nil {
			return err
		}
		data = nil
	}
	return nil
}

// releaseForStart deletes one part, unless the disk has space for a task's start.
func (r *diskReserve) releaseForStart() {
	r.mu.Lock()
	defer r.mu.Unlock()
	parts, _ := os.ReadDir(r.dir)
	if len(parts) > 0 && !hasSpaceForStarts(device.StatDisk(r.dir), 1) {
		_ = os.RemoveAll(r.partPath(len(parts) - 1)) // the start reports a disk that stays full
	}
}

func (r *diskReserve) partPath(i int) string { return filepath.Join(r.dir, strconv.Itoa(i)) }
