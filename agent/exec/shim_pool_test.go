package exec

import (
	"bufio"
	"errors"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

// fakeShimFactory creates fake shims that consist only of a socket connection. The test acts as the
// shim on the other end of each connection.
type fakeShimFactory struct {
	t     *testing.T
	l     *net.UnixListener
	count int
	ends  []*net.UnixConn
	fault error
}

func newFakeShimFactory(t *testing.T) *fakeShimFactory {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(t.TempDir(), "sock"), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return &fakeShimFactory{t: t, l: l}
}

func (h *fakeShimFactory) startShim() (*shimConn, error) {
	if h.fault != nil {
		return nil, h.fault
	}
	conn, err := net.DialUnix("unix", nil, h.l.Addr().(*net.UnixAddr))
	if err != nil {
		return nil, err
	}
	end, err := h.l.AcceptUnix()
	if err != nil {
		return nil, err
	}
	h.count++
	h.ends = append(h.ends, end)
	return &shimConn{conn: conn, cgroup: "g-" + strconv.Itoa(h.count)}, nil
}

// isClosedByPool blocks on the shim's end of a connection, and reports whether the pool has closed
// the connection.
func isClosedByPool(end *net.UnixConn) bool {
	_, err := end.Read(make([]byte, 1))
	return errors.Is(err, io.EOF)
}

func (h *fakeShimFactory) newPool() *shimPool {
	return newShimPool(0, h.startShim, slog.New(slog.DiscardHandler))
}

// recycleShim returns a shim to the pool after its task has exited, and waits until the pool has
// processed the shim.
func recycleShim(s *shimPool, w *shimConn, group string) {
	s.Recycle(w, bufio.NewScanner(w.conn), group)
	s.wg.Wait()
}

// TestShimPoolReusesIdleShim checks that a recycled shim is reused with its next cgroup, and that
// pending messages about its previous task are discarded.
func TestShimPoolReusesIdleShim(t *testing.T) {
	h := newFakeShimFactory(t)
	s := h.newPool()
	w, err := s.Get()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := h.ends[0].Write([]byte("{\"exit\":{}}\n" + idleMessage + "\n")); err != nil {
		t.Fatal(err)
	}
	if err := w.conn.SetWriteDeadline(time.Unix(1, 0)); err != nil { // Simulate an expired write deadline that the previous task left behind.
		t.Fatal(err)
	}
	recycleShim(s, w, "g-1.1")
	again, err := s.Get()
	if err != nil || again.conn != w.conn || again.cgroup != "g-1.1" || again.pool != s || h.count != 1 {
		t.Errorf("Get() = %+v, %v after %d shim starts; want the recycled shim and 1 start", again, err, h.count)
	}
	if _, err := again.conn.Write([]byte("/next\n")); err != nil {
		t.Errorf("writing the next task to the recycled shim failed: %v", err)
	}
	s.Close()
}

func TestShimPoolDropsExitedShim(t *testing.T) {
	h := newFakeShimFactory(t)
	s := h.newPool()
	defer s.Close()
	w, err := s.Get()
	if err != nil {
		t.Fatal(err)
	}
	h.ends[0].Close()
	recycleShim(s, w, "next")
	if got := s.IdleCount(); got != 0 {
		t.Errorf("IdleCount() = %d after the shim exited, want 0", got)
	}
}

// TestShimPoolWaitsForShimBeingRecycled checks that a task waits for a shim that is about to become
// idle, and gets a new shim if that one exits instead.
func TestShimPoolWaitsForShimBeingRecycled(t *testing.T) {
	h := newFakeShimFactory(t)
	s := h.newPool()
	defer s.Close()
	for _, comes := range []bool{true, false} {
		w, err := s.Get()
		if err != nil {
			t.Fatal(err)
		}
		end, starts := h.ends[len(h.ends)-1], h.count
		s.Recycle(w, bufio.NewScanner(w.conn), "next")
		next := make(chan *shimConn, 1)
		s.mu.Lock()
		s.waiters = append(s.waiters, next) // Wait for a shim as Get does, but without a timeout.
		s.mu.Unlock()
		if comes {
			_, err = end.Write([]byte(idleMessage + "\n"))
		} else {
			err = end.Close()
		}
		if err != nil {
			t.Fatal(err)
		}
		if got := <-next; comes && (got == nil || got.conn != w.conn) || !comes && got != nil {
			t.Errorf("shim becomes idle = %t: Get() = %+v, want the recycled shim only if it becomes idle", comes, got)
		}
		s.wg.Wait()
		if s.IdleCount() != 0 || h.count != starts {
			t.Errorf("shim becomes idle = %t: the pool has %d idle shims and started %d, want 0 and 0",
				comes, s.IdleCount(), h.count-starts)
		}
	}
}

// TestShimPoolCapsAndExpiresIdleShims checks that the pool keeps at most maxIdleShims, releases the
// idle shims above its minimum one at a time, and releases all shims on Close.
func TestShimPoolCapsAndExpiresIdleShims(t *testing.T) {
	h := newFakeShimFactory(t)
	s := h.newPool()
	var made []*shimConn
	for range maxIdleShims + 1 {
		w, err := h.startShim()
		if err != nil {
			t.Fatal(err)
		}
		made = append(made, w)
		s.mu.Lock()
		s.addIdleLocked(w, len(s.idle))
		s.mu.Unlock()
	}
	if s.IdleCount() != maxIdleShims || !isClosedByPool(h.ends[maxIdleShims]) {
		t.Errorf("IdleCount() = %d, want %d and the extra shim closed", s.IdleCount(), maxIdleShims)
	}
	s.closeIfSurplus(made[0])
	if s.IdleCount() != maxIdleShims-1 || !isClosedByPool(h.ends[0]) {
		t.Errorf("IdleCount() = %d after closeIfSurplus(), want %d and the oldest shim closed", s.IdleCount(), maxIdleShims-1)
	}
	w, err := s.Get()
	if err != nil || w != made[maxIdleShims-1] {
		t.Fatalf("Get() = %+v, %v; want the most recently recycled shim", w, err)
	}
	if s.closeIfSurplus(w); s.IdleCount() != maxIdleShims-2 {
		t.Errorf("IdleCount() = %d after closeIfSurplus() on a busy shim, want it to stay %d", s.IdleCount(), maxIdleShims-2)
	}
	s.Close()
	if !isClosedByPool(h.ends[1]) {
		t.Error("an idle shim is still connected after Close(), want it closed")
	}
	s.Recycle(w, bufio.NewScanner(w.conn), "late")
	if !isClosedByPool(h.ends[maxIdleShims-1]) {
		t.Error("a shim that was recycled after Close() is still connected, want it closed")
	}
}

// TestShimPoolPrestartsMinimumIdleShims checks that the pool starts its minimum number of shims in
// advance, and reports a start error only to a caller that needs a shim.
func TestShimPoolPrestartsMinimumIdleShims(t *testing.T) {
	h := newFakeShimFactory(t)
	s := newShimPool(1, h.startShim, slog.New(slog.DiscardHandler))
	s.Fill()
	s.wg.Wait()
	if s.IdleCount() != 1 {
		t.Errorf("IdleCount() = %d, want 1 prestarted shim", s.IdleCount())
	}
	h.fault = errors.New("no room")
	if _, err := s.Get(); err != nil {
		t.Error(err)
	}
	s.Fill()
	s.wg.Wait()
	if _, err := s.Get(); !errors.Is(err, h.fault) {
		t.Errorf("Get() returned %v, want the start error %v", err, h.fault)
	}
	s.Close()
}

// IdleCount returns the number of idle shims.
func (s *shimPool) IdleCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.idle)
}
