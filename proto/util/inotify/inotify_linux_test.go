package inotify

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// watchTempDir returns a Reader that watches a new directory.
func watchTempDir(t *testing.T, mask uint32) (r *Reader, dir string, watch int32) {
	t.Helper()
	r, err := NewReader()
	if err != nil {
		t.Skipf("inotify is unavailable: %v", err)
	}
	t.Cleanup(func() { _ = r.Close() })
	dir = t.TempDir()
	watch, err = r.AddWatch(dir, mask)
	if err != nil {
		t.Fatal(err)
	}
	return r, dir, watch
}

func writeFile(t *testing.T, dir, name string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestReadReturnsEventsInOrder(t *testing.T) {
	r, dir, watch := watchTempDir(t, unix.IN_CREATE)
	var want []Event
	for _, name := range []string{"a", strings.Repeat("b", 16), strings.Repeat("c", unix.NAME_MAX)} {
		writeFile(t, dir, name)
		want = append(want, Event{Watch: watch, Mask: unix.IN_CREATE, Name: name})
	}
	batch, err := r.Read(make([]byte, len(want)*MaxEventBytes))
	if err != nil {
		t.Fatal(err)
	}
	if got := slices.Collect(batch.Events()); !slices.Equal(got, want) {
		t.Errorf("Read() returned %v, want %v", got, want)
	}
	if got := slices.Collect(batch[:len(batch)-1].Events()); !slices.Equal(got, want[:2]) {
		t.Errorf("Events() of a truncated batch returned %v, want %v", got, want[:2])
	}
}

func TestAddWatchReportsMissingPath(t *testing.T) {
	r, dir, _ := watchTempDir(t, unix.IN_CREATE)
	if _, err := r.AddWatch(filepath.Join(dir, "missing"), unix.IN_CREATE); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("AddWatch() = %v, want %v", err, fs.ErrNotExist)
	}
}

func TestTryReadReturnsQueuedEventsAfterDeadline(t *testing.T) {
	r, dir, watch := watchTempDir(t, unix.IN_CREATE)
	buf := make([]byte, MaxEventBytes)
	if batch := r.TryRead(buf); len(batch) != 0 {
		t.Errorf("TryRead() of an empty queue returned %d bytes, want 0", len(batch))
	}
	if err := r.SetDeadline(time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	writeFile(t, dir, "a")
	if _, err := r.Read(buf); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Read() = %v, want %v", err, os.ErrDeadlineExceeded)
	}
	queued, err := r.QueuedBytes()
	if err != nil {
		t.Fatal(err)
	}
	want := []Event{{Watch: watch, Mask: unix.IN_CREATE, Name: "a"}}
	if got := slices.Collect(r.TryRead(buf[:queued]).Events()); !slices.Equal(got, want) {
		t.Errorf("TryRead() returned %v, want %v", got, want)
	}
}

func TestWaitUntilEndsOnEventOrClose(t *testing.T) {
	r, dir, _ := watchTempDir(t, unix.IN_CREATE)
	buf := make([]byte, MaxEventBytes)
	// startWait returns after WaitUntil has found the queue empty.
	startWait := func() <-chan error {
		result := make(chan error, 1)
		polled := make(chan struct{})
		markPolled := sync.OnceFunc(func() { close(polled) })
		go func() {
			result <- r.WaitUntil(func() bool {
				defer markPolled()
				return len(r.TryRead(buf)) > 0
			})
		}()
		<-polled
		return result
	}

	result := startWait()
	writeFile(t, dir, "a")
	if err := <-result; err != nil {
		t.Errorf("WaitUntil() after an event = %v, want nil", err)
	}

	result = startWait()
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-result; err == nil {
		t.Error("WaitUntil() after Close() = nil, want an error")
	}
	if _, err := r.Read(buf); !errors.Is(err, os.ErrClosed) {
		t.Errorf("Read() after Close() = %v, want %v", err, os.ErrClosed)
	}
	if _, err := r.AddWatch(dir, unix.IN_CREATE); err == nil {
		t.Error("AddWatch() after Close() = nil, want an error")
	}
	if err := r.Close(); err == nil {
		t.Error("the second Close() = nil, want an error")
	}
}

func TestFullQueueEndsWithOverflowEvent(t *testing.T) {
	text, err := os.ReadFile("/proc/sys/fs/inotify/max_queued_events")
	if err != nil {
		t.Skipf("the size of the queue is unknown: %v", err)
	}
	capacity, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	if capacity > 1<<16 {
		t.Skipf("a queue of %d events takes too long to fill", capacity)
	}
	r, dir, _ := watchTempDir(t, unix.IN_OPEN|unix.IN_CLOSE_WRITE)
	for range capacity/2 + 1 {
		writeFile(t, dir, "a")
	}
	events := slices.Collect(r.TryRead(make([]byte, (capacity+1)*MaxEventBytes)).Events())
	if len(events) != capacity+1 {
		t.Fatalf("TryRead() returned %d events, want %d", len(events), capacity+1)
	}
	if want := (Event{Watch: -1, Mask: unix.IN_Q_OVERFLOW}); events[capacity] != want {
		t.Errorf("the last event is %v, want %v", events[capacity], want)
	}
}
