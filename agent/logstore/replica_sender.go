package logstore

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	pb "llmos/proto/llmos/v1"
)

const (
	// Delay after a task ends, to batch with other tasks that end at the same time.
	exitBatchDelay       = 100 * time.Millisecond
	maxPollBackoffFactor = 4         // an idle log's poll interval grows to at most this multiple
	maxReadBytesPerLog   = 512 << 10 // output of one task per request
	maxRequestBytes      = 2 << 20   // output of all tasks per request
	// Per replica; output beyond this rate may be rotated away before it is sent.
	maxShipBytesPerSecond = 16 << 20
	shipRequestTimeout    = 20 * time.Second
	minShipRetryDelay     = time.Second
	maxShipRetryDelay     = 30 * time.Second
	// Idle connections stay open this long so that the next short task can reuse them.
	idleConnTimeout = 10 * time.Second
)

// logCursor tracks the replication of one log to one replica. The fields after pollInterval are
// accessed only by the sender's goroutine.
type logCursor struct {
	log          taskLog
	nextPoll     time.Time     // when to check the log for new output
	pollInterval time.Duration // current backoff between polls

	reader      *tasklog.Reader // if nil, it is opened at ackedOffset on the next read
	ackedOffset int64           // assumed end of the replica's copy; the replica's response corrects it
	hasMore     bool            // more output was available than fit in the last piece
}

// replicaSender sends logs to one replica.
type replicaSender struct {
	shipper *logShipper
	name    string
	wake    chan struct{} // signaled when the poll schedule changes

	mu      sync.Mutex
	cursors map[string]*logCursor

	conn     replicaConn
	lastUsed time.Time // time of the last request on conn
	failures int
}

func newReplicaSender(s *logShipper, name string) *replicaSender {
	return &replicaSender{shipper: s, name: name, wake: make(chan struct{}, 1), cursors: map[string]*logCursor{}}
}

func (c *replicaSender) wakeUp() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// addLog starts sending a log. It returns false if the log was already added.
func (c *replicaSender) addLog(l taskLog) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cursors[l.TaskID] != nil {
		return false
	}
	c.cursors[l.TaskID] = &logCursor{log: l, nextPoll: time.Now().Add(c.shipper.pollInterval)}
	c.wakeUp()
	return true
}

func (c *replicaSender) removeLog(taskID string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, had := c.cursors[taskID]
	delete(c.cursors, taskID)
	return had
}

// pollAfter schedules the next poll of a log after wait and resets its backoff.
func (c *replicaSender) pollAfter(taskID string, wait time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g := c.cursors[taskID]; g != nil {
		g.nextPoll, g.pollInterval = time.Now().Add(wait), 0
		c.wakeUp()
	}
}

// run sends logs until ctx is canceled.
func (c *replicaSender) run(ctx context.Context) {
	defer c.closeConn()
	for ctx.Err() == nil {
		due, next := c.dueCursors(time.Now())
		if len(due) == 0 {
			if c.conn != nil {
				next = min(next, idleConnTimeout-time.Since(c.lastUsed))
			}
			if next <= 0 {
				c.closeConn()
				continue
			}
			sleepOrWake(ctx, next, c.wake)
			continue
		}
		sent, err := c.sendBatch(ctx, due)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			c.backOffAfterError(ctx, due, err)
		default:
			c.failures = 0
			sleepOrWake(ctx, time.Duration(sent)*time.Second/maxShipBytesPerSecond, nil)
		}
	}
}

// dueCursors returns the logs that are due for a poll, and the time until the next of the other
// logs is due.
func (c *replicaSender) dueCursors(now time.Time) (due []*logCursor, next time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next = 2 * idleConnTimeout
	for _, g := range c.cursors {
		if wait := g.nextPoll.Sub(now); wait > 0 {
			next = min(next, wait)
		} else {
			due = append(due, g)
		}
	}
	// Put the most overdue logs first, because one request may not fit them all.
	slices.SortFunc(due, func(a, b *logCursor) int {
		if n := a.nextPoll.Compare(b.nextPoll); n != 0 {
			return n
		}
		return strings.Compare(a.log.TaskID, b.log.TaskID)
	})
	return due, next
}

// sendBatch sends the new output of the due logs in one request and returns the number of output
// bytes sent.
func (c *replicaSender) sendBatch(ctx context.Context, due []*logCursor) (sent int64, err error) {
	var pieces []*pb.LogPiece
	var cursors []*logCursor
	for _, g := range due {
		if sent >= maxRequestBytes {
			break
		}
		p, n, err := g.readNextPiece()
		switch {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, errOutputLost):
			g.close()
			if c.removeLog(g.log.TaskID) {
				c.shipper.markReplicaComplete(g.log.TaskID)
			}
			continue
		case err != nil:
			c.shipper.log.Warn("a log cannot be copied", "task", g.log.TaskID, "error", err)
		}
		c.scheduleNextPoll(g, p != nil)
		if p != nil {
			pieces, cursors, sent = append(pieces, p), append(cursors, g), sent+n
		}
	}
	if len(pieces) == 0 {
		return 0, nil
	}
	if c.conn == nil {
		if c.conn, err = c.shipper.dial(c.name); err != nil {
			return 0, err
		}
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, shipRequestTimeout)
	defer cancel()
	c.lastUsed = time.Now()
	kept, err := c.conn.AppendPieces(timeoutCtx, pieces)
	if err != nil {
		return 0, err
	}
	for i, g := range cursors {
		c.handleAck(g, pieces[i], kept[i])
	}
	return sent, nil
}

// scheduleNextPoll schedules the next poll of a log, backing off while the log does not grow.
func (c *replicaSender) scheduleNextPoll(g *logCursor, grew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g.pollInterval = min(max(2*g.pollInterval, c.shipper.pollInterval), maxPollBackoffFactor*c.shipper.pollInterval)
	if grew {
		g.pollInterval = c.shipper.pollInterval
	}
	g.nextPoll = time.Now().Add(g.pollInterval)
}

// handleAck processes the end offset that the replica returned for piece p. If the offset is
// unexpected, sending restarts from there.
func (c *replicaSender) handleAck(g *logCursor, p *pb.LogPiece, kept int64) {
	if kept == p.Next {
		g.ackedOffset = kept
		if !p.End {
			if len(p.Chunks) > 0 && g.hasMore {
				c.pollAfter(g.log.TaskID, 0)
			}
			return
		}
		g.close()
		if c.removeLog(g.log.TaskID) {
			c.shipper.markReplicaComplete(g.log.TaskID)
		}
		return
	}
	g.close()
	g.ackedOffset = max(kept, 0)
	c.pollAfter(g.log.TaskID, 0)
}

// backOffAfterError closes the connection and waits before the next attempt. Unacknowledged output
// is sent again.
func (c *replicaSender) backOffAfterError(ctx context.Context, due []*logCursor, err error) {
	c.closeConn()
	for _, g := range due {
		g.close()
		c.mu.Lock()
		g.nextPoll = time.Time{}
		c.mu.Unlock()
	}
	wait := min(minShipRetryDelay<<min(c.failures, 10), maxShipRetryDelay)
	if c.failures++; c.failures == 3 {
		c.shipper.log.Warn("copies of logs wait for their keeper", "keeper", c.name, "error", err)
	}
	sleepOrWake(ctx, wait, nil)
}

func (c *replicaSender) closeConn() {
	if c.conn != nil {
		_ = c.conn.Close()
		c.conn = nil
	}
}

func (g *logCursor) close() {
	if g.reader != nil {
		_ = g.reader.Close()
		g.reader = nil
	}
}

// errOutputLost means that all remaining output of an incomplete log was sent. The replica gets no
// end marker, so readers do not take the replica for complete.
var errOutputLost = errors.New("the end of the log was lost")

// readNextPiece returns the next piece of the log, or nil if there is no new output. The error is
// fs.ErrNotExist if the task directory was deleted.
func (g *logCursor) readNextPiece() (p *pb.LogPiece, n int64, err error) {
	if _, err := os.Stat(g.log.taskDir()); err != nil {
		return nil, 0, err
	}
	p = &pb.LogPiece{TaskId: g.log.TaskID, Queue: g.log.Queue, After: g.ackedOffset, Next: g.ackedOffset, KeepBytes: g.log.KeepBytes}
	// Check for the exit before reading. All output is on disk before the exit record is written.
	exit, err := exec.ReadExit(g.log.taskDir())
	if err != nil {
		return nil, 0, err
	}
	if g.reader == nil {
		g.reader = tasklog.NewReader(g.log.Dir, g.ackedOffset)
	}
	var chunks []*pb.LogChunk
	g.hasMore = true
	for n < maxReadBytesPerLog {
		c, ok, err := g.reader.Next()
		if err != nil {
			return nil, 0, err
		}
		if !ok {
			g.hasMore = false
			break
		}
		chunks = append(chunks, &pb.LogChunk{Stderr: c.Stderr, Data: c.Data, Offset: c.Offset, TimeMs: c.TimeMS})
		n += int64(len(c.Data))
		p.Next, p.TimeMs = c.Offset+int64(len(c.Data)), c.TimeMS
	}
	p.End = exit != nil && !g.hasMore
	if p.End && g.log.Dir == g.log.taskDir() && describeLostOutput(g.log.Dir, exit, p.Next) != "" {
		if p.End = false; len(chunks) == 0 {
			return nil, 0, errOutputLost
		}
	}
	if p.Chunks, err = compressChunks(chunks); err != nil || len(chunks) == 0 && !p.End {
		return nil, 0, err
	}
	return p, n, nil
}
