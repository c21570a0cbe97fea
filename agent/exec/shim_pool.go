package exec

import (
	"bufio"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"
)

// This file keeps a pool of idle shims, so that a task need not wait for a shim to start. The pool
// holds both new shims and shims that have finished a task. The Driver starts shims and assigns
// tasks.

const (
	maxIdleShims           = 64                     // additional idle shims are closed
	surplusShimIdleTimeout = 10 * time.Second       // how long a shim beyond minIdle stays idle before being closed
	shimReuseTimeout       = 100 * time.Millisecond // how long Get waits for a shim that is cleaning up
	shimCleanupTimeout     = 10 * time.Second       // how long a shim may take to become idle after its task exits
)

// idleMessage is the line that a shim sends after cleaning up a task, to report that the shim can
// accept another task.
const idleMessage = "free"

// shimConn is the agent's connection to a shim.
type shimConn struct {
	conn   *net.UnixConn
	cgroup string    // name of the shim's cgroup; empty if none
	pool   *shimPool // receives the shim after the current task; nil if the shim cannot run another task
}

// shimPool holds an agent's idle shims. It is safe for concurrent use.
type shimPool struct {
	spawn   func() (*shimConn, error)
	minIdle int
	log     *slog.Logger

	mu       sync.Mutex
	idle     []*shimConn // Get takes the last element
	starting int
	cleaning map[*shimConn]bool // shims whose task has exited but that are not idle yet
	waiters  []chan *shimConn   // Get calls waiting for a shim in cleaning
	closed   bool
	wg       sync.WaitGroup
}

// newShimPool returns a pool that calls start to keep at least minIdle shims ready, from the first
// call of Fill on. If minIdle is 0, no shims are started in advance.
func newShimPool(minIdle int, start func() (*shimConn, error), log *slog.Logger) *shimPool {
	s := &shimPool{minIdle: minIdle, log: log, cleaning: map[*shimConn]bool{}}
	s.spawn = func() (*shimConn, error) {
		w, err := start()
		if err == nil {
			w.pool = s
		}
		return w, err
	}
	return s
}

// Close disconnects the pooled shims, which then exit, and waits for background work to finish.
func (s *shimPool) Close() {
	s.mu.Lock()
	s.closed = true
	for _, w := range s.idle {
		w.conn.Close()
	}
	for w := range s.cleaning {
		w.conn.Close()
	}
	s.idle = nil
	s.mu.Unlock()
	s.wg.Wait()
}

// Fill starts shims in the background until the pool has minIdle shims. Shims that are cleaning up
// count toward minIdle, because cleanup takes no longer than starting a new shim.
func (s *shimPool) Fill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.closed && len(s.idle)+s.starting+len(s.cleaning) < s.minIdle {
		s.starting++
		s.wg.Go(func() {
			w, err := s.spawn()
			s.mu.Lock()
			defer s.mu.Unlock()
			s.starting--
			if err != nil {
				s.log.Warn("failed to pre-start a task shim process", "error", err)
				return
			}
			s.addIdleLocked(w, 0)
		})
	}
}

// Get returns a shim for a task. In order of preference, Get picks:
//   - the most recently used shim, whose memory is likely still cached;
//   - the unused shim that has been idle longest;
//   - a shim that finishes cleaning up within shimReuseTimeout;
//   - a new shim.
func (s *shimPool) Get() (*shimConn, error) {
	s.mu.Lock()
	if last := len(s.idle) - 1; last >= 0 {
		w := s.idle[last]
		s.idle = s.idle[:last]
		s.mu.Unlock()
		return w, nil
	}
	if len(s.cleaning) <= len(s.waiters) {
		s.mu.Unlock()
		return s.spawn()
	}
	next := make(chan *shimConn, 1)
	s.waiters = append(s.waiters, next)
	s.mu.Unlock()
	timer := time.AfterFunc(shimReuseTimeout, func() { s.cancelWaiter(next) })
	defer timer.Stop()
	if w := <-next; w != nil {
		return w, nil
	}
	return s.spawn()
}

// cancelWaiter makes a waiting Get call start a new shim, unless the call has already received a
// shim.
func (s *shimPool) cancelWaiter(next chan *shimConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.waiters, next); i >= 0 {
		s.waiters = slices.Delete(s.waiters, i, i+1)
		next <- nil
	}
}

// Recycle returns a shim to the pool after the shim's task has exited. In the background, Recycle
// discards lines until the shim sends idleMessage. The group argument names the shim's next cgroup.
func (s *shimPool) Recycle(w *shimConn, lines *bufio.Scanner, group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		w.conn.Close()
		return
	}
	s.cleaning[w] = true
	_ = w.conn.SetReadDeadline(time.Now().Add(shimCleanupTimeout))
	s.wg.Go(func() {
		free := false
		for !free && lines.Scan() {
			free = lines.Text() == idleMessage
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.cleaning, w)
		if free && w.conn.SetDeadline(time.Time{}) == nil { // also clears the write deadline of the last request
			s.addIdleLocked(&shimConn{conn: w.conn, cgroup: group, pool: s}, len(s.idle))
			return
		}
		w.conn.Close()
		if len(s.waiters) > len(s.cleaning) {
			s.waiters[0] <- nil
			s.waiters = s.waiters[1:]
		}
	})
}

// addIdleLocked hands w to a waiting Get call, or inserts w into s.idle at index at. A shim beyond
// minIdle is closed after surplusShimIdleTimeout. The caller must hold s.mu.
func (s *shimPool) addIdleLocked(w *shimConn, at int) {
	if len(s.waiters) > 0 {
		s.waiters[0] <- w
		s.waiters = s.waiters[1:]
		return
	}
	if s.closed || len(s.idle) >= max(maxIdleShims, s.minIdle) {
		w.conn.Close()
		return
	}
	if s.idle = slices.Insert(s.idle, at, w); len(s.idle) > s.minIdle {
		time.AfterFunc(surplusShimIdleTimeout, func() { s.closeIfSurplus(w) })
	}
}

// closeIfSurplus closes w if w is still idle and the pool has more than minIdle shims. A shim that
// has run a task in the meantime has a new shimConn and is not affected.
func (s *shimPool) closeIfSurplus(w *shimConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.idle, w); i >= 0 && len(s.idle) > s.minIdle {
		w.conn.Close()
		s.idle = slices.Delete(s.idle, i, i+1)
	}
}
