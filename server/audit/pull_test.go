package audit

import (
	"testing"
	"time"
)

func TestRelatedDownloadCallsAreAuditedAsOneArtifactPull(t *testing.T) {
	var pulls pullTracker
	now := time.Unix(0, 0)
	for _, c := range []struct {
		name, actor    string
		after          time.Duration
		manifest, want bool
	}{
		{"manifest", "ann", 0, true, true},
		{"chunks", "ann", pullIdleTimeout, false, false},
		{"more chunks", "ann", pullIdleTimeout, false, false},
		{"second pull", "ann", 0, true, true},
		{"chunks without a manifest", "bob", 0, false, true},
		{"chunks after a long pause", "ann", pullIdleTimeout + 1, false, true},
	} {
		now = now.Add(c.after)
		if got := pulls.startsPull(pullKey{actor: c.actor}, c.manifest, now); got != c.want {
			t.Errorf("%s: startsPull() = %v, want %v", c.name, got, c.want)
		}
	}
}
