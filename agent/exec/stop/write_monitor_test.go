package stop

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/agent/taskfs"
)

func TestWriteMonitorResetsIdleTimeOnWrite(t *testing.T) {
	dir := t.TempDir()
	w := newWriteMonitor(func() (*taskfs.Dir, error) { return taskfs.NewAccess(nil, nil, nil).Open(dir) })
	now := w.lastChange
	idle := func(after time.Duration) time.Duration { now = now.Add(after); return w.idleDuration(now) }
	if got := idle(time.Minute); got != time.Minute {
		t.Errorf("the idle time of an empty directory is %s, want 1m", got)
	}
	path := filepath.Join(dir, "step-1", "state")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"a", "ab", "abc"} {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		if got := idle(time.Minute); got != 0 {
			t.Errorf("the idle time after writing %q is %s, want 0", text, got)
		}
	}
	if got := idle(time.Second); got != time.Second {
		t.Errorf("the idle time a second after the last write is %s, want 1s", got)
	}
}
