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
	"llmos/proto/util/backoff"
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
	log      taskLog
	nextPoll time.Time // when to check the log for new output
	polls    int       // polls since the backoff was reset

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

func (s *replicaSender) wakeUp() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// addLog starts sending a log. It returns false if the log was already added.
func (s *replicaSender) addLog(l taskLog) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cursors[l.TaskID] != nil {
		return false
	}
	s.cursors[l.TaskID] = &logCursor{log: l, nextPoll: time.Now().Add(s.shipper.pollInterval)}
	s.wakeUp()
	return true
}

func (s *replicaSender) removeLog(taskID string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, had := s.cursors[taskID]
	delete(s.cursors, taskID)
	return had
}

// pollAfter schedules the next poll of a log after wait and resets its backoff.
func (s *replicaSender) pollAfter(taskID string, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.cursors[taskID]; g != nil {
		g.nextPoll = time.Now().Add(wait)
		g.polls = 0
		s.wakeUp()
	}
}

// run sends logs until ctx is canceled.
func (s *replicaSender) run(ctx context.Context) {
	defer s.closeConn()
	for ctx.Err() == nil {
		due, next := s.dueCursors(time.Now())
		if len(due) == 0 {
			if s.conn != nil {
				next = min(next, idleConnTimeout-time.Since(s.lastUsed))
			}
			if next <= 0 {
				s.closeConn()
				continue
			}
			sleepOrWake(ctx, next, s.wake)
			continue
		}
		sent, err := s.sendBatch(ctx, due)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			s.backOffAfterError(ctx, due, err)
		default:
			s.failures = 0
			sleepOrWake(ctx, time.Duration(sent)*time.Second/maxShipBytesPerSecond, nil)
		}
	}
}

// dueCursors returns the logs that are due for a poll, and the time until the next of the other
// logs is due.
func (s *replicaSender) dueCursors(now time.Time) (due []*logCursor, next time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next = 2 * idleConnTimeout
	for _, g := range s.cursors {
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
func (s *replicaSender) sendBatch(ctx context.Context, due []*logCursor) (sent int64, err error) {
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
			if s.removeLog(g.log.TaskID) {
				s.shipper.markReplicaComplete(g.log.TaskID)
			}
			continue
		case err != nil:
			s.shipper.log.Warn("failed to read a task log for replication", "task", g.log.TaskID, "error", err)
		}
		s.scheduleNextPoll(g, p != nil)
		if p != nil {
			pieces, cursors, sent = append(pieces, p), append(cursors, g), sent+n
		}
	}
	if len(pieces) == 0 {
		return 0, nil
	}
	if s.conn == nil {
		if s.conn, err = s.shipper.dial(s.name); err != nil {
			return 0, err
		}
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, shipRequestTimeout)
	defer cancel()
	s.lastUsed = time.Now()
	kept, err := s.conn.AppendPieces(timeoutCtx, pieces)
	if err != nil {
		return 0, err
	}
	for i, g := range cursors {
		s.handleAck(g, pieces[i], kept[i])
	}
	return sent, nil
}

// scheduleNextPoll schedules the next poll of a log, backing off while the log does not grow.
func (s *replicaSender) scheduleNextPoll(g *logCursor, grew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if grew {
		g.polls = 0
	}
	interval := s.shipper.pollInterval
	g.nextPoll = time.Now().Add(backoff.Delay(interval, maxPollBackoffFactor*interval, g.polls))
	g.polls++
}

// handleAck processes the end offset that the replica returned for piece p. If the offset is
// unexpected, sending restarts from there.
func (s *replicaSender) handleAck(g *logCursor, p *pb.LogPiece, kept int64) {
	if kept == p.Next {
		g.ackedOffset = kept
		if !p.End {
			if len(p.Chunks) > 0 && g.hasMore {
				s.pollAfter(g.log.TaskID, 0)
			}
			return
		}
		g.close()
		if s.removeLog(g.log.TaskID) {
			s.shipper.markReplicaComplete(g.log.TaskID)
		}
		return
	}
	g.close()
	g.ackedOffset = max(kept, 0)
	s.pollAfter(g.log.TaskID, 0)
}

// backOffAfterError closes the connection and waits before the next attempt. Unacknowledged output
// is sent again.
func (s *replicaSender) backOffAfterError(ctx context.Context, due []*logCursor, err error) {
	s.closeConn()
	for _, g := range due {
		g.close()
		s.mu.Lock()
		g.nextPoll = time.Time{}
		s.mu.Unlock()
	}
	wait := backoff.Delay(minShipRetryDelay, maxShipRetryDelay, s.failures)
	s.failures++
	if s.failures == 3 {
		s.shipper.log.Warn("log replication is delayed, because sending to the replica store keeps failing", "replica", s.name, "error", err)
	}
	sleepOrWake(ctx, wait, nil)
}

func (s *replicaSender) closeConn() {
	if s.conn != nil {
		_ = s.conn.Close()
		s.conn = nil
	}
}

func (l *logCursor) close() {
	if l.reader != nil {
		_ = l.reader.Close()
		l.reader = nil
	}
}

// errOutputLost means that all remaining output of an incomplete log was sent. The replica gets no
// end marker, so readers do not take the replica for complete.
var errOutputLost = errors.New("the end of the log was lost")

// readNextPiece returns the next piece of the log, or nil if there is no new output. The error is
// fs.ErrNotExist if the task directory was deleted.
func (l *logCursor) readNextPiece() (p *pb.LogPiece, n int64, err error) {
	if _, err := os.Stat(l.log.taskDir()); err != nil {
		return nil, 0, err
	}
	p = &pb.LogPiece{TaskId: l.log.TaskID, Queue: l.log.Queue, After: l.ackedOffset, Next: l.ackedOffset, KeepBytes: l.log.KeepBytes}
	// Check for the exit before reading. All output is on disk before the exit record is written.
	exit, err := exec.ReadExit(l.log.taskDir())
	if err != nil {
		return nil, 0, err
	}
	if l.reader == nil {
		l.reader = tasklog.NewReader(l.log.Dir, l.ackedOffset)
	}
	var chunks []*pb.LogChunk
	l.hasMore = true
	for n < maxReadBytesPerLog {
		c, ok, err := l.reader.Next()
		if err != nil {
			return nil, 0, err
		}
		if !ok {
			l.hasMore = false
			break
		}
		chunks = append(chunks, &pb.LogChunk{Stderr: c.Stderr, Data: c.Data, Offset: c.Offset, TimeMs: c.TimeMS})
		n += int64(len(c.Data))
		p.Next, p.TimeMs = c.Offset+int64(len(c.Data)), c.TimeMS
	}
	p.End = exit != nil && !l.hasMore
	if p.End && l.log.Dir == l.log.taskDir() && describeLostOutput(l.log.Dir, exit, p.Next) != "" {
		if p.End = false; len(chunks) == 0 {
			return nil, 0, errOutputLost
		}
	}
	if p.Chunks, err = compressChunks(chunks); err != nil || len(chunks) == 0 && !p.End {
		return nil, 0, err
	}
	return p, n, nil
}
