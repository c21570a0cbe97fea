package departure

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

var discardLogger = slog.New(slog.DiscardHandler)

func failOnError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newLockedAgentDir returns a locked data directory and the agent's side of the exchange.
func newLockedAgentDir(t *testing.T) (dataDir string, _ Dir) {
	data, err := datadir.Open(t.TempDir(), 0o700)
	failOnError(t, err)
	t.Cleanup(func() { _ = data.Close() })
	return data.Path(), OpenDir(data.Path(), "boot-1", discardLogger)
}

func newNotice(start time.Time, window time.Duration) Notice {
	return Notice{Announced: start, Deadline: start.Add(window)}
}

func TestNoticeLastsUntilRebootOrExpiry(t *testing.T) {
	path, dir := newLockedAgentDir(t)
	now := time.Now()
	n := newNotice(now, time.Minute)
	failOnError(t, Announce(path, n))
	if got := OpenDir(path, "boot-1", discardLogger).Notice(n.Deadline.Add(Expiry - time.Second)); !got.Deadline.Equal(n.Deadline) {
		t.Errorf("a restarted agent has the notice %v, want %v", got, n)
	}
	if got := dir.Notice(n.Deadline.Add(Expiry)); got != (Notice{}) {
		t.Errorf("Notice() after the expiry = %v, want no notice", got)
	}
	if got := OpenDir(path, "boot-2", discardLogger).Notice(now); got != (Notice{}) {
		t.Errorf("Notice() after a reboot = %v, want no notice", got)
	}
}

func TestEarliestPendingDeadlineWins(t *testing.T) {
	path, dir := newLockedAgentDir(t)
	now := time.Now()
	for _, c := range []struct{ at, window, want time.Duration }{{0, 60, 60}, {1, 90, 60}, {2, 20, 22}, {30, 90, 120}} {
		failOnError(t, Announce(path, newNotice(now.Add(c.at*time.Second), c.window*time.Second)))
		if got := dir.Notice(now).Deadline.Sub(now); got != c.want*time.Second {
			t.Errorf("after a notice of %d s at %d s, the deadline is at %s, want %d s", c.window, c.at, got, c.want)
		}
	}
}

func TestAnnounceRequiresRunningAgent(t *testing.T) {
	path, n := t.TempDir(), newNotice(time.Now(), time.Minute)
	if err := Announce(path, n); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		t.Errorf("Announce() in a directory without an agent returned %v, want a not-found error", err)
	}
	OpenDir(path, "boot-1", discardLogger)
	if err := Announce(path, n); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
		t.Errorf("Announce() to a stopped agent returned %v, want an unavailable error", err)
	}
}

func TestWaitEndsOnlyIfNothingMoreCanLeave(t *testing.T) {
	path, dir := newLockedAgentDir(t)
	n := newNotice(time.Now(), time.Hour)
	failOnError(t, Announce(path, n))
	id := n.Deadline.UnixMilli()
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for p, ends := range map[Progress]bool{
		{DeadlineMS: id, Drained: true}:                              true,
		{DeadlineMS: id, Drained: true, ToCopy: "x", NoTarget: true}: true,
		{DeadlineMS: id, Unreachable: true}:                          true,
		{DeadlineMS: id - 1, Drained: true}:                          false,
		{DeadlineMS: id}:                                             false,
		{DeadlineMS: id, Drained: true, ToCopy: "x"}:                 false,
		{DeadlineMS: id, Drained: true, Tasks: 1, NoTarget: true}:    false,
	} {
		failOnError(t, dir.WriteProgress(p))
		if _, err := Wait(canceled, path); (err == nil) != ends {
			t.Errorf("Wait() with the progress %+v returned %v, want it to end without an error: %v", p, err, ends)
		}
	}
	failOnError(t, Cancel(path))
	if _, err := Wait(t.Context(), path); !errors.Is(err, ErrCanceled) {
		t.Errorf("Wait() after Cancel() returned %v, want ErrCanceled", err)
	}
	failOnError(t, Announce(path, newNotice(time.Now().Add(-time.Minute), time.Second)))
	if p, err := Wait(t.Context(), path); err != nil || p.IsComplete() {
		t.Errorf("Wait() after the deadline = %+v, %v; want incomplete progress and no error", p, err)
	}
}
