package raftstore

import (
	"io"
	"sync/atomic"
)

const (
	replayLeast = 16 << 20 // bytes of entries that are applied again in a few seconds
	replayPart  = 16       // of the last snapshot's size: an entry takes longer than as many bytes of a snapshot
)

// Due says when entries have become so heavy that a snapshot should take their place. Raft goes by their number alone, and one may
// hold hundreds of jobs: a restart would apply a million again. Safe for concurrent use; the zero value is ready.
type Due struct {
	since atomic.Int64 // bytes of entries
	size  atomic.Int64 // of the last snapshot that was written
}

// Applied counts an entry, and says whether a snapshot is due. Then it begins anew, so that one that fails is not asked for at once again.
func (d *Due) Applied(bytes int) bool {
	if d.since.Add(int64(bytes)) < max(replayLeast, d.size.Load()/replayPart) {
		return false
	}
	d.since.Store(0)
	return true
}

// Writing is told that a snapshot goes to a writer, and gives the one to use.
func (d *Due) Writing(w io.Writer) io.Writer {
	d.since.Store(0)
	return &weighed{Writer: w, due: d}
}

type weighed struct {
	io.Writer
	due   *Due
	bytes int64
}

func (w *weighed) Write(p []byte) (int, error) {
	w.bytes += int64(len(p))
	w.due.size.Store(w.bytes)
	return w.Writer.Write(p)
}
