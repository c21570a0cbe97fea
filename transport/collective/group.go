package collective

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// lingerTimeout is the maximum time that closing a group waits for the peers to close their side.
const lingerTimeout = time.Second

// ErrBusy is returned by a call that overlaps another call on the same Group. The earlier call is
// not affected.
var ErrBusy = errors.New("another collective operation is running in this group; calls must not overlap")

// ErrClosed is returned by collectives that are called after Close.
var ErrClosed = errors.New("the collective group is closed")

// Group is one rank's handle to the group of an attempt. Collectives must be called one at a time
// and in the same order on every rank. After a collective fails, every later collective returns the
// same error.
type Group struct {
	cfg        Config
	peers      []*peerConn // by rank; nil for this rank and for proxied ranks
	proxyRanks []int       // by rank: the member that represents the rank
	busy       atomic.Bool
	closeOnce  sync.Once // makes closePeers idempotent

	// The remaining fields belong to the call that set busy.
	seq    uint32
	err    error
	closed bool
	sums   []*sumBuffer // by chunk index
}

func newGroup(c Config) *Group {
	return &Group{cfg: c, peers: make([]*peerConn, c.World)}
}

// Members returns the directly connected ranks, including this rank, in ascending order. Ranks that
// are represented by a proxy (see Config.Also) are not members.
func (g *Group) Members() []int {
	var out []int
	for rank, l := range g.peers {
		if l != nil || rank == g.cfg.Rank {
			out = append(out, rank)
		}
	}
	return out
}

// sumBuffer holds one reduced chunk of this rank's slice. The memory is reused between collectives.
type sumBuffer struct {
	total []float32
	code  []byte
}

// sumBufferFor returns the buffer for a chunk, resized to n elements.
func (g *Group) sumBufferFor(chunk, n int) *sumBuffer {
	for len(g.sums) <= chunk {
		g.sums = append(g.sums, &sumBuffer{})
	}
	s := g.sums[chunk]
	if cap(s.total) < n {
		s.total = make([]float32, n)
	}
	s.total = s.total[:n]
	return s
}

// Speaker returns the member that represents rank. The result is rank itself unless another member
// lists rank in Config.Also.
func (g *Group) Speaker(rank int) int {
	if g.proxyRanks == nil {
		return rank
	}
	return g.proxyRanks[rank]
}

// Rank returns this process's zero-based rank.
func (g *Group) Rank() int { return g.cfg.Rank }

// Size returns the total number of ranks, including proxied ranks.
func (g *Group) Size() int { return g.cfg.World }

// Close leaves the group. It waits up to one second for the other ranks to close, so that the last
// data sent is delivered. Close must not overlap a collective; cancel the collective's context
// first.
func (g *Group) Close() error {
	if !g.busy.CompareAndSwap(false, true) {
		return ErrBusy
	}
	defer g.busy.Store(false)
	g.closed = true
	g.closePeers(nil)
	return nil
}

// Abort closes the group and reports cause to the other ranks. Use Abort when a rank's failure is
// detected outside a collective. Like Close, Abort must not overlap a collective.
func (g *Group) Abort(cause *RankError) error {
	if !g.busy.CompareAndSwap(false, true) {
		return ErrBusy
	}
	defer g.busy.Store(false)
	g.err = cause
	g.closePeers(cause)
	return nil
}

// beginCollective claims the group for one collective and returns the collective's sequence number.
func (g *Group) beginCollective(op operation) (seq uint32, err error) {
	if !g.busy.CompareAndSwap(false, true) {
		return 0, ErrBusy
	}
	if g.closed {
		err = ErrClosed
	} else {
		err = g.err
	}
	if err != nil {
		g.busy.Store(false)
		return 0, fmt.Errorf("%s: %w", op, err)
	}
	seq = g.seq
	g.seq++
	return seq, nil
}

// endCollective releases the group. If err is not nil, the group is marked as failed and err is
// sent to the other ranks.
func (g *Group) endCollective(err *RankError) error {
	defer g.busy.Store(false)
	if err == nil {
		return nil
	}
	g.err = err
	g.closePeers(err)
	return err
}

// abortMessage is the RankError that a rank sends to its peers before disconnecting.
type abortMessage struct {
	Rank    int    `json:"rank"`
	Problem string `json:"problem"`
	During  string `json:"during"`
	Detail  string `json:"detail,omitempty"`
}

// closePeers closes every connection. If cause is not nil, cause is sent to each peer first.
func (g *Group) closePeers(cause *RankError) {
	g.closeOnce.Do(func() {
		deadline := time.Now().Add(lingerTimeout)
		var all sync.WaitGroup
		for _, l := range g.peers {
			if l == nil {
				continue
			}
			all.Go(func() {
				if cause != nil {
					l.raw.SetWriteDeadline(deadline)
					// A peer that misses the message sees the connection close.
					_ = l.sendJSON(kindAbort, abortMessage{Rank: cause.Rank, Problem: cause.Problem, During: cause.During, Detail: cause.Detail})
				}
				l.closeGracefully(deadline)
			})
		}
		all.Wait()
	})
}

// failureReport is one observation of a failure during a collective.
type failureReport struct {
	err        *RankError
	definitive bool // err names the rank that failed first, not a rank that may have exited in response
}

// failureGracePeriod is how long a collective waits for a definitive report after a connection
// breaks. The broken connection may belong to a rank that is exiting because of another rank, and
// an abortMessage would name that other rank.
const failureGracePeriod = 150 * time.Millisecond

// failureMonitor collects the failures that the goroutines of one collective observe, and halts
// those goroutines.
type failureMonitor struct {
	g           *Group
	description string // for example, "all-reduce 57"
	started     time.Time
	mu          sync.Mutex
	reports     []failureReport
	timer       *time.Timer
	halted      bool
	finished    bool   // rootCause has been called, so later reports are ignored
	wake        func() // called by halt with mu held
}

func (g *Group) newFailureMonitor(op operation, seq uint32) *failureMonitor {
	return &failureMonitor{g: g, description: fmt.Sprintf("%s %d", op, seq), started: time.Now(), wake: func() {}}
}

// newRankError returns a RankError for a failure that this rank observed directly.
func (m *failureMonitor) newRankError(rank int, problem, detail string) *RankError {
	return &RankError{Job: m.g.cfg.Job, Epoch: m.g.cfg.Epoch, Rank: rank, Problem: problem, During: m.description, Detail: detail, Via: -1}
}

// reportFailure records a failure. A definitive report halts the collective immediately, and any
// other report halts the collective after failureGracePeriod.
func (m *failureMonitor) reportFailure(e failureReport) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.finished {
		return
	}
	m.reports = append(m.reports, e)
	if e.definitive {
		m.halt()
	} else if m.timer == nil && !m.halted {
		m.timer = time.AfterFunc(failureGracePeriod, func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.halt()
		})
	}
}

// halt interrupts every goroutine of the collective. m.mu must be held. Writers get lingerTimeout
// to finish the current frame, because the abortMessage could not be read after a truncated frame.
func (m *failureMonitor) halt() {
	if m.halted || m.finished {
		return
	}
	m.halted = true
	for _, l := range m.g.peers {
		if l != nil {
			l.raw.SetReadDeadline(time.Unix(1, 0))
			l.raw.SetWriteDeadline(time.Now().Add(lingerTimeout))
		}
	}
	m.wake()
}

func (m *failureMonitor) isHalted() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.halted
}

// rootCause returns the first definitive failure, otherwise the first failure, otherwise nil. Call
// it after all goroutines of the collective have ended.
func (m *failureMonitor) rootCause() *RankError {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.finished = true
	if m.timer != nil {
		m.timer.Stop()
	}
	for _, e := range m.reports {
		if e.definitive {
			return e.err
		}
	}
	if len(m.reports) > 0 {
		return m.reports[0].err
	}
	return nil
}

// haltOnCancel halts the collective when ctx is done, with this rank reported as having given up.
// The returned function stops watching ctx.
func (m *failureMonitor) haltOnCancel(ctx context.Context) func() bool {
	return context.AfterFunc(ctx, func() {
		if known, ok := errors.AsType[*RankError](context.Cause(ctx)); ok {
			m.reportFailure(failureReport{err: known, definitive: true})
			return
		}
		m.reportFailure(failureReport{err: m.newRankError(m.g.cfg.Rank, GaveUp, context.Cause(ctx).Error()), definitive: true})
	})
}

// extendReadDeadline sets the read deadline of l to the stall timeout from now. If the collective
// has been halted, it leaves the deadline unchanged and returns false.
func (m *failureMonitor) extendReadDeadline(l *peerConn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.halted {
		l.raw.SetReadDeadline(time.Now().Add(m.g.cfg.stallTimeout()))
	}
	return !m.halted
}

// extendWriteDeadline is like extendReadDeadline but for writes.
func (m *failureMonitor) extendWriteDeadline(l *peerConn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.halted {
		l.raw.SetWriteDeadline(time.Now().Add(m.g.cfg.stallTimeout()))
	}
	return !m.halted
}

// reportConnError reports a read or write error on l.
func (m *failureMonitor) reportConnError(l *peerConn, err error) {
	if errors.Is(err, errCorruptFrame) {
		m.reportFailure(failureReport{err: m.newRankError(l.rank, "sent invalid data", err.Error()), definitive: true})
		return
	}
	problem, detail := "closed its connection", ""
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		if m.isHalted() {
			return // halt caused the timeout
		}
		problem = fmt.Sprintf("did not respond for %v", m.g.cfg.stallTimeout())
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		// The kernel closed the connection, so the stall timeout has not passed.
		problem = "became unreachable"
		detail = fmt.Sprintf("the connection failed after %v: %v", time.Since(m.started).Round(time.Millisecond), err)
	}
	m.reportFailure(failureReport{err: m.newRankError(l.rank, problem, detail)})
}

// reportWriteError reports a write error on l. The peer may have sent an abortMessage that is still
// unread. reportWriteError therefore waits until read is closed, which marks the end of the reader
// goroutine, and then tries to read one more frame.
func (m *failureMonitor) reportWriteError(l *peerConn, err error, op operation, seq uint32, read <-chan struct{}) {
	m.reportConnError(l, err)
	<-read
	m.readFrame(l, op, seq)
}

// handleAbortMessage reports the failure described in a peer's abortMessage.
func (m *failureMonitor) handleAbortMessage(l *peerConn, body []byte) {
	var a abortMessage
	if err := json.Unmarshal(body, &a); err != nil || a.Rank < 0 || a.Rank >= m.g.cfg.World {
		m.reportFailure(failureReport{err: m.newRankError(l.rank, "violated the protocol", "invalid abort message"), definitive: true})
		return
	}
	e := m.newRankError(a.Rank, truncateMessage(a.Problem), truncateMessage(a.Detail))
	e.During = truncateMessage(a.During)
	if a.Rank != l.rank && a.Rank != m.g.cfg.Rank {
		e.Via = l.rank
	}
	m.reportFailure(failureReport{err: e, definitive: true})
}

// truncateMessage limits the length of text received from a peer.
func truncateMessage(s string) string { return fmt.Sprintf("%.300s", s) }

// readFrame reads the next frame of this collective from l. ok is false if the collective has been
// halted or a failure has been reported.
func (m *failureMonitor) readFrame(l *peerConn, op operation, seq uint32) (h frameHeader, body []byte, ok bool) {
	if !m.extendReadDeadline(l) {
		return frameHeader{}, nil, false
	}
	h, body, err := l.readFrame()
	if err != nil {
		m.reportConnError(l, err)
		return frameHeader{}, nil, false
	}
	if h.kind == kindAbort {
		m.handleAbortMessage(l, body)
		return frameHeader{}, nil, false
	}
	if h.op != op || h.seq != seq {
		m.reportFailure(failureReport{err: m.newRankError(l.rank, "was out of sync", fmt.Sprintf("that rank is in %s %d", h.op, h.seq)), definitive: true})
		return frameHeader{}, nil, false
	}
	return h, body, true
}
