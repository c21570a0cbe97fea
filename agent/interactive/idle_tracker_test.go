package interactive

import (
	"fmt"
	"testing"
	"time"
)

// TestIdleTrackerWarnsOnceBeforeTimeout checks that an idle task gets one warning before its idle
// timeout, and that activity resets the timeout.
func TestIdleTrackerWarnsOnceBeforeTimeout(t *testing.T) {
	now := time.Unix(1000, 0)
	v, said := NewIdleTracker(func() time.Time { return now }), ""
	v.warn = func(id, text string) { said += id + ": " + text + "\n" }
	limits := map[string]time.Duration{"a": 30 * time.Minute, "b": 0}
	for _, step := range []struct {
		after time.Duration
		note  bool
		over  string
	}{{0, false, "map[]"}, {26 * time.Minute, true, "map[]"}, {28 * time.Minute, false, "map[]"}, {time.Minute, false, "map[]"},
		{2 * time.Minute, false, "map[a:idle timeout: no user activity and no running command for 30m]"}} {
		now = now.Add(step.after)
		if step.note {
			v.MarkActive("a")
		}
		if expired := fmt.Sprint(v.CheckIdleTimeouts(limits)); expired != step.over {
			t.Errorf("CheckIdleTimeouts() after %s = %s, want %s", step.after, expired, step.over)
		}
	}
	if said != "a: llmos: this session has been idle for 28m and will be stopped in 2m. Press any key to keep it running.\n" {
		t.Errorf("the idle tracker printed %q, want one warning that the session stops in 2m", said)
	}
}
