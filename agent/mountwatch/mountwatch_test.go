package mountwatch

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestPathsOnOneHungMountShareOneProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		server := make(chan struct{})
		w := newWatcher(func(path string) error {
			if strings.HasPrefix(path, "/mnt/nfs") {
				calls.Add(1)
				<-server
			}
			return nil
		})
		for i := range 1000 {
			paths := []string{"/tmp", fmt.Sprint("/mnt//nfs/project", i)}
			if got := w.Check(t.Context(), paths, BlockedAfter); got != "/mnt/nfs" {
				t.Fatalf("Check(%q) = %q, want /mnt/nfs", paths, got)
			}
		}
		if got := w.Check(t.Context(), []string{"/mnt/local", "mnt/nfs", "/"}, BlockedAfter); got != "" {
			t.Errorf("Check() of other paths = %q, want no blocked path", got)
		}
		if got := w.Blocked(); calls.Load() != 1 || !slices.Equal(got, []string{"/mnt/nfs"}) {
			t.Errorf("Blocked() = %q after %d calls, want /mnt/nfs after 1 call", got, calls.Load())
		}
		close(server)
		synctest.Wait()
		if got := w.Check(t.Context(), []string{"/mnt/nfs/a"}, BlockedAfter); got != "" || len(w.Blocked()) > 0 {
			t.Errorf("after the outage, Check() = %q and Blocked() = %q, want no blocked path", got, w.Blocked())
		}
	})
}

func TestBlockedProbesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := make(chan error)
		defer close(server)
		w := newWatcher(func(string) error { return <-server })
		for i := range 2 * maxRunning {
			w.Check(t.Context(), []string{fmt.Sprint("/link", i)}, BlockedAfter)
		}
		if got := len(w.Blocked()); got != maxRunning {
			t.Errorf("%d probes are blocked, want %d", got, maxRunning)
		}
	})
}

func TestSlowServerIsNotHung(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatcher(func(string) error {
			<-time.After(2 * BlockedAfter)
			return nil
		})
		paths := []string{"/nfs/home/ann/project"}
		prefix := w.Check(t.Context(), paths, BlockedAfter)
		if got := w.PendingFor(prefix); got != BlockedAfter {
			t.Errorf("PendingFor(%q) = %s, want %s", prefix, got, BlockedAfter)
		}
		w.Wait(t.Context(), paths)
		if got := w.PendingFor(prefix); got != 0 {
			t.Errorf("after Wait, PendingFor(%q) = %s, want 0", prefix, got)
		}
	})
}
