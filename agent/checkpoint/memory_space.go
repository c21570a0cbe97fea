package checkpoint

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/util/ctxtime"
)

const (
	tmpfsReserveBytes = 128 << 20 // tmpfs space left free for data loaders and collectives
	// With less free space the tmpfs counts as full; a writer can use this much between polls.
	tmpfsFullThreshold    = 64 << 20
	maxFillBytesPerSecond = 8 << 30 // assumed maximum rate at which tasks fill the tmpfs
	minSpacePollInterval  = 5 * time.Millisecond
	maxSpacePollInterval  = 2 * time.Second
	fullSpacePollInterval = 200 * time.Millisecond
	hostReserveDivisor    = 10 // adding a checkpoint must leave 1/10 of host memory available
	hostLowMemoryDivisor  = 25 // the host is low on memory when less than 1/25 is available
)

// TmpfsPath returns the path of the tmpfs, for use in messages.
func (m *MemoryTier) TmpfsPath() string { return m.tmpfsDir }

// freeBytes returns the free space of the tmpfs.
func (m *MemoryTier) freeBytes() int64 {
	var st unix.Statfs_t
	// Treat the tmpfs as unlimited. Other operations will report any error.
	if err := unix.Statfs(m.tmpfsDir, &st); err != nil || st.Blocks == 0 {
		return 1 << 62
	}
	return int64(st.Bavail) * st.Bsize
}

// NoSpaceReason returns why size more bytes cannot be stored in memory, or "" if they fit.
func (m *MemoryTier) NoSpaceReason(size int64) string {
	if free := m.freeBytes(); free < size+tmpfsReserveBytes {
		return fmt.Sprintf("%s has %d MiB free, but %d MiB are needed", m.tmpfsDir, free>>20, (size+tmpfsReserveBytes)>>20)
	}
	if available, all := readHostMemory(); available < size+all/hostReserveDivisor {
		return fmt.Sprintf("the host has %d MiB of memory available, but %d MiB are needed", available>>20, (size+all/hostReserveDivisor)>>20)
	}
	return ""
}

// IsHostLowOnMemory reports whether in-memory checkpoints should be evicted. The kernel cannot
// reclaim tmpfs pages and would kill a task instead.
func (m *MemoryTier) IsHostLowOnMemory() bool {
	available, all := readHostMemory()
	return available < all/hostLowMemoryDivisor
}

// readHostMemory returns the host's available and total memory in bytes. If /proc/meminfo cannot be
// parsed, available is effectively unlimited.
func readHostMemory() (available, total int64) {
	text, _ := os.ReadFile("/proc/meminfo")
	field := func(name string) int64 {
		_, rest, _ := bytes.Cut(text, []byte(name+":"))
		value, _, _ := bytes.Cut(rest, []byte("kB"))
		n, err := strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 64)
		if err != nil {
			return -1
		}
		return n << 10
	}
	if available, total = field("MemAvailable"), field("MemTotal"); available < 0 || total < 0 {
		return 1 << 62, 0
	}
	return available, total
}

// IsFull reports whether the tmpfs is full.
func (m *MemoryTier) IsFull() bool { return m.freeBytes() < tmpfsFullThreshold }

// WatchFreeSpace calls full whenever it finds the tmpfs full, until ctx is canceled. It polls
// faster as free space shrinks, because a script removes its partial files after a failed write,
// which hides the cause.
func (m *MemoryTier) WatchFreeSpace(ctx context.Context, full func()) {
	for {
		delay := fullSpacePollInterval
		if free := m.freeBytes(); free < tmpfsFullThreshold {
			full()
		} else {
			delay = max(time.Duration(min(float64(free-tmpfsFullThreshold)/maxFillBytesPerSecond, maxSpacePollInterval.Seconds())*float64(time.Second)), minSpacePollInterval)
		}
		if ctxtime.Sleep(ctx, delay) != nil {
			return
		}
	}
}
