package audit

import (
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "llmos/proto/llmos/v1"
)

// Limits on the write queue.
const (
	maxQueuedItems = 16384                  // Raft entries and call lines
	maxQueuedBytes = 64 << 20               // total size of queued Raft entries
	maxBatchItems  = 512                    // items per write
	maxDenialKeys  = 1000                   // distinct denials counted per minute
	batchDelay     = 100 * time.Millisecond // how long the writer collects items before a write
	flushTimeout   = 5 * time.Second
	closeTimeout   = 2 * time.Second
)

// flushedIndexFile is the name of the file that stores the Raft index up to which all changes are
// on disk. A server that starts from a snapshot uses the index to detect whether the last changes
// before the snapshot are missing.
const flushedIndexFile = "through"

// Config configures a Log.
type Config struct {
	Dir string // created if missing
	// ForwardTo is a file path, or "journald", that receives a copy of every line. Empty disables
	// forwarding.
	ForwardTo string
	// Log receives warnings about lines that cannot be written.
	Log *slog.Logger
	// Now is the clock for file rotation and retention. The default is time.Now.
	Now func() time.Time
	// DenialFlushTick triggers the writing of accumulated denials. The default is once per minute.
	DenialFlushTick <-chan time.Time
}

// Log is a server's audit log. A nil *Log discards everything that is recorded.
type Log struct {
	cfg          Config
	queue        chan queueItem
	wake         chan struct{} // signals that the queue is not empty
	flushes      chan queueItem
	queuedBytes  atomic.Int64 // total size of the Raft entries in queue
	lost         atomic.Uint64
	coveredIndex atomic.Uint64 // highest Raft index applied
	resumeIndex  uint64        // with resumePart, the position of the last line at Open
	resumePart   int
	forwarder    *forwarder // nil if forwarding is disabled

	mu       sync.Mutex
	queueGap *Gap // missing changes whose gap line is not queued yet

	denials, authFailures *denialCounter
	failures              failureCounter

	stop, done chan struct{}
	closeOnce  sync.Once

	// The remaining fields are owned by writeLoop.
	changes, calls, auth rotatingFile
	writeGap             *Gap // changes that could not be written
	failing              bool
}

// queueItem is one unit of work for writeLoop: a Raft entry to record, a call line, or a flush
// request.
type queueItem struct {
	gap     *Gap
	index   uint64
	timeMS  int64
	entry   *pb.Entry
	results []*pb.Result
	bytes   int64
	call    *Line
	flushed chan struct{}
}

// Open opens the log in cfg.Dir and continues after the last line. It never fails, because an
// unwritable audit log must not stop the server.
func Open(cfg Config) *Log {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	l := &Log{cfg: cfg, queue: make(chan queueItem, maxQueuedItems), wake: make(chan struct{}, 1), flushes: make(chan queueItem), stop: make(chan struct{}), done: make(chan struct{}),
		denials: newDenialCounter(maxDenialKeys, maxDenialKeys), authFailures: newDenialCounter(maxAuthFailureKeys, maxAuthFailureKeysPerAddress),
		auth:    rotatingFile{dir: cfg.Dir, kind: kindAuth, maxBytes: maxAuthBytes, now: cfg.Now},
		changes: rotatingFile{dir: cfg.Dir, kind: kindChanges, maxBytes: maxChangesBytes, now: cfg.Now},
		calls:   rotatingFile{dir: cfg.Dir, kind: kindCalls, maxBytes: maxCallsBytes, now: cfg.Now}}
	for _, s := range []*rotatingFile{&l.changes, &l.calls, &l.auth} {
		if err := s.recoverTail(); err != nil {
			cfg.Log.Warn("failed to read the existing audit log; starting a new log", "dir", cfg.Dir, "files", s.kind, "err", err)
		}
	}
	l.resumeIndex, l.resumePart = l.changes.last.Index, l.changes.last.Part
	if l.changes.last.Gap != nil {
		l.resumePart = math.MaxInt
	}
	text, _ := os.ReadFile(filepath.Join(cfg.Dir, flushedIndexFile)) // missing on first start
	through, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	l.coveredIndex.Store(max(through, l.resumeIndex))
	if cfg.ForwardTo != "" {
		l.forwarder = startForwarder(cfg.ForwardTo, cfg.Log, &l.lost)
	}
	go l.writeLoop()
	return l
}

// RecordApplied records an applied Raft entry, given the entry's results and encoded size. It never
// blocks. The entry must not be modified afterwards. Entries that were written before a restart are
// recognized by index and skipped.
func (l *Log) RecordApplied(index uint64, e *pb.Entry, results []*pb.Result, size int) {
	if l == nil {
		return
	}
	l.coveredIndex.Store(max(index, l.coveredIndex.Load()))
	signed := uint64(0)
	for _, c := range e.GetCommands() {
		if c.GetCaller() != nil {
			signed++
		}
	}
	if signed == 0 || index < l.resumeIndex {
		return
	}
	l.enqueue(queueItem{index: index, timeMS: e.GetTimeMs(), entry: e, results: results, bytes: int64(size)}, signed)
}

// RecordSnapshotRestore records that a snapshot at index has replaced the state. Any changes that
// the log has not seen become a gap.
func (l *Log) RecordSnapshotRestore(index uint64) {
	if l == nil {
		return
	}
	covered := l.coveredIndex.Load()
	if index <= covered {
		return
	}
	l.coveredIndex.Store(index)
	l.mu.Lock()
	l.queueGap = l.queueGap.union(Gap{From: covered + 1, To: index, Reason: gapReasonSnapshot})
	l.mu.Unlock()
	l.enqueue(queueItem{index: index}, 0)
}

// RecordCall records a call that did not change the state. It never blocks.
func (l *Log) RecordCall(line *Line) {
	if l != nil {
		l.enqueue(queueItem{call: line}, 1)
	}
}

// enqueue queues an item together with any pending gap. If the queue is full, the item is dropped
// and lines is added to the count of lost lines.
func (l *Log) enqueue(it queueItem, lines uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	it.gap = l.queueGap
	if l.queuedBytes.Add(it.bytes) <= maxQueuedBytes {
		select {
		case l.queue <- it:
			l.queueGap = nil
			select {
			case l.wake <- struct{}{}:
			default: // a wakeup is already pending
			}
			return
		default:
		}
	}
	l.queuedBytes.Add(-it.bytes)
	l.lost.Add(lines)
	if it.entry != nil {
		l.queueGap = l.queueGap.union(Gap{From: it.index, To: it.index, Lost: lines, Reason: gapReasonWriteFailed})
	}
}

// union returns the smallest gap that covers g and o. g may be nil.
func (g *Gap) union(o Gap) *Gap {
	if g == nil {
		return &o
	}
	return &Gap{From: min(g.From, o.From), To: max(g.To, o.To), Lost: g.Lost + o.Lost, Reason: o.Reason}
}

// Flush writes and syncs everything recorded so far, so that a snapshot can replace the Raft
// entries. It waits at most flushTimeout.
func (l *Log) Flush() {
	if l == nil {
		return
	}
	timer := time.NewTimer(flushTimeout)
	defer timer.Stop()
	l.mu.Lock()
	it := queueItem{flushed: make(chan struct{}), gap: l.queueGap, index: l.coveredIndex.Load()}
	l.queueGap = nil
	l.mu.Unlock()
	select {
	case l.flushes <- it:
	case <-timer.C:
		l.mu.Lock()
		if it.gap != nil {
			l.queueGap = l.queueGap.union(*it.gap)
		}
		l.mu.Unlock()
		return
	case <-l.done:
		return
	}
	select {
	case <-it.flushed:
	case <-timer.C:
	case <-l.done:
	}
}

// LostLines returns the number of lines that could not be written since Open.
func (l *Log) LostLines() uint64 {
	if l == nil {
		return 0
	}
	return l.lost.Load()
}

// CoveredIndex returns the Raft index up to which changes have been written or queued.
func (l *Log) CoveredIndex() uint64 {
	if l == nil {
		return 0
	}
	return l.coveredIndex.Load()
}

// Close writes the queued lines and closes the log. It gives up after closeTimeout if the disk
// hangs.
func (l *Log) Close() {
	if l == nil {
		return
	}
	l.closeOnce.Do(func() { close(l.stop) })
	select {
	case <-l.done:
	case <-time.After(closeTimeout):
		l.cfg.Log.Warn("timed out writing the last audit log entries")
	}
}
