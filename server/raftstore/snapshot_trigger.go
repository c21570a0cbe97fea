package raftstore

import (
	"io"
	"sync/atomic"
)

const (
	minReplayBytes      = 16 << 20 // bytes of entries that take a few seconds to replay
	snapshotSizeDivisor = 16       // replaying entries is slower per byte than loading a snapshot
)

// SnapshotTrigger requests a snapshot based on the total size of the entries since the last
// snapshot. Raft counts only entries, but one entry can hold hundreds of jobs, so a restart could
// otherwise replay a million jobs. SnapshotTrigger is safe for concurrent use. The zero value is
// ready to use.
type SnapshotTrigger struct {
	bytesSinceSnapshot atomic.Int64 // total size of the entries
	lastSnapshotSize   atomic.Int64 // in bytes
}

// RecordEntry counts an entry and reports whether a snapshot is due. The count restarts when the
// result is true, so a failed snapshot is not retried immediately.
func (t *SnapshotTrigger) RecordEntry(bytes int) bool {
	if t.bytesSinceSnapshot.Add(int64(bytes)) < max(minReplayBytes, t.lastSnapshotSize.Load()/snapshotSizeDivisor) {
		return false
	}
	t.bytesSinceSnapshot.Store(0)
	return true
}

// TrackSnapshot restarts the count and returns a wrapper of w that records the snapshot's size.
func (t *SnapshotTrigger) TrackSnapshot(w io.Writer) io.Writer {
	t.bytesSinceSnapshot.Store(0)
	return &snapshotSizeWriter{Writer: w, trigger: t}
}

type snapshotSizeWriter struct {
	io.Writer
	trigger *SnapshotTrigger
	bytes   int64
}

func (w *snapshotSizeWriter) Write(p []byte) (int, error) {
	w.bytes += int64(len(p))
	w.trigger.lastSnapshotSize.Store(w.bytes)
	return w.Writer.Write(p)
}
