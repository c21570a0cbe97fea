package server

import (
	"fmt"
	"slices"
	"testing"

	"llmos/transport/datadir"
)

func TestFullMemberListKeepsMostRecentlyRemovedServers(t *testing.T) {
	dir, err := datadir.Open(t.TempDir(), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dir.Close() })
	var ids []string
	for i := range maxRemovedServers + 2 {
		ids = append(ids, fmt.Sprintf("s-%d", i))
	}
	full := ids[:maxRemovedServers]
	roster := &serverRoster{dir: dir}
	for _, step := range []struct {
		name       string
		mark, want []string
	}{
		{"fill the roster", full, full},
		{"remove one more server", []string{ids[maxRemovedServers]}, ids[1 : maxRemovedServers+1]},
		{"merge an older list", full, ids[1 : maxRemovedServers+1]},
		{"merge a newer list", ids[2:], ids[2:]},
	} {
		if err := roster.MarkRemoved(step.mark...); err != nil {
			t.Fatalf("%s: MarkRemoved() failed: %v", step.name, err)
		}
		if roster, err = loadRoster(dir); err != nil {
			t.Fatalf("%s: loadRoster() failed: %v", step.name, err)
		}
		if got := roster.RemovedIDs(); !slices.Equal(got, step.want) {
			t.Fatalf("%s: RemovedIDs() after a reload = %v, want %v", step.name, got, step.want)
		}
	}
}
