package tasklog

import (
	"fmt"
	"io"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"
)

const (
	ReadBufferBytes    = 32 << 10        // size of one read from a task's pipe
	maxQueuedRecords   = 64              // records waiting to be written; at most 2 MiB
	slowDiskTimeout    = 1 * time.Second // how long to wait for queue space before dropping output
	maxWriteBatchBytes = 256 << 10       // target size of one batched write
)

// Writer copies a task's output from pipes to the log, using bounded memory. If the queue stays
// full for longer than slowDiskTimeout, the Writer drops output and counts the dropped bytes. A
// slow disk therefore cannot block the task indefinitely.
type Writer struct {
	queue   chan record
	dropped atomic.Int64 // bytes
	done    chan struct{}
	pipes   sync.WaitGroup
	store   *segmentWriter
	now     func() time.Time
	end     atomic.Pointer[End]    // nil until the last record is written
	nextDir atomic.Pointer[string] // log directory to switch to, set by SwitchDir
	lagging atomic.Bool            // enqueue timed out, and the queue has not emptied since
}

// NewWriter creates the log directory dir and starts writing to it. A maxBytes of 0 selects
// DefaultMaxBytes.
func NewWriter(dir string, maxBytes int64, now func() time.Time) (*Writer, error) {
	if maxBytes == 0 {
		maxBytes = DefaultMaxBytes
	}
	store, err := newSegmentWriter(dir, max(maxBytes, minLogBytes))
	if err != nil {
		return nil, err
	}
	w := &Writer{queue: make(chan record, maxQueuedRecords), done: make(chan struct{}), store: store, now: now}
	go w.writeLoop()
	return w, nil
}

// CopyFrom starts a goroutine that copies pipe to the log until EOF or an error. If watch is not
// nil, watch is called with each piece of output before the piece is queued.
func (w *Writer) CopyFrom(pipe io.Reader, stderr bool, watch func([]byte)) {
	w.pipes.Go(func() {
		for {
			buf := make([]byte, ReadBufferBytes)
			n, err := pipe.Read(buf)
			if n > 0 {
				if watch != nil {
					watch(buf[:n])
				}
				w.enqueue(record{stderr: stderr, timeMS: w.now().UnixMilli(), data: buf[:n:n]})
			}
			if err != nil {
				return
			}
		}
	})
}

// enqueue queues r, waiting up to slowDiskTimeout for space before dropping r. After a timeout,
// enqueue drops records without waiting whenever the queue is full, until the queue has emptied.
func (w *Writer) enqueue(r record) {
	select {
	case w.queue <- r:
		return
	default:
	}
	if !w.lagging.Load() {
		timeout := time.NewTimer(slowDiskTimeout)
		defer timeout.Stop()
		select {
		case w.queue <- r:
			return
		case <-timeout.C:
			w.lagging.Store(true)
		}
	}
	w.dropped.Add(int64(len(r.data)))
}

// writeLoop writes queued records to disk. No other goroutine accesses the segment files.
func (w *Writer) writeLoop() {
	defer close(w.done)
	reported := int64(0)
	for r := range w.queue {
		batch := []record{r}
		for size := len(r.data); size < maxWriteBatchBytes && len(batch) < maxQueuedRecords && len(w.queue) > 0; {
			next := <-w.queue
			batch = append(batch, next)
			size += len(next.data)
		}
		if dropped := w.dropped.Load(); dropped > reported && len(w.queue) == 0 {
			w.lagging.Store(false)
			notice := fmt.Sprintf("llmos: %d bytes of output were dropped here, because the disk was too slow or could not be written\n", dropped-reported)
			batch = append(batch, record{stderr: true, timeMS: w.now().UnixMilli(), data: []byte(notice)})
			reported = dropped
		}
		if dir := w.nextDir.Swap(nil); dir != nil {
			w.store.close()
			w.store.dir, w.store.offset = *dir, 0
		}
		w.dropped.Add(w.store.appendRecords(batch))
	}
	w.store.close()
	w.end.Store(&End{Task: filepath.Base(filepath.Dir(w.store.dir)), Offset: w.store.offset})
}

// Finish waits up to timeout for the pipes to reach EOF, and calls closePipes if the timeout
// expires. Finish then waits up to timeout again for queued output to be written.
func (w *Writer) Finish(timeout time.Duration, closePipes func()) {
	read := make(chan struct{})
	go func() { w.pipes.Wait(); close(read) }()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-read:
	case <-timer.C:
		closePipes() // unblocks the CopyFrom goroutines
		<-read
	}
	close(w.queue)
	timer.Reset(timeout)
	select {
	case <-w.done:
	case <-timer.C: // a hung disk must not delay the exit record
	}
}

// WriteNotice queues a line from llmos itself on the task's stderr stream.
func (w *Writer) WriteNotice(timeMS int64, text string) {
	w.enqueue(record{stderr: true, timeMS: timeMS, data: []byte("llmos: " + text + "\n")})
}

// End is the end of a complete log. A reader that stops before Offset has lost output.
type End struct {
	Task   string `json:"task"` // name of the directory that contains the log; see SwitchDir
	Offset int64  `json:"offset"`
}

// End returns the end of the log after Finish. The result is zero if Finish timed out.
func (w *Writer) End() End {
	if end := w.end.Load(); end != nil {
		return *end
	}
	return End{}
}

// DroppedBytes returns the number of output bytes that could not be written.
func (w *Writer) DroppedBytes() int64 { return w.dropped.Load() }

// SwitchDir makes the Writer continue with a new log in dir, which must exist.
func (w *Writer) SwitchDir(dir string) { w.nextDir.Store(&dir) }
