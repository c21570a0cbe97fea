package agent

import (
	"path/filepath"
	"testing"
	"testing/synctest"
)

func TestRealSharedDirIsKnownAfterRestartDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), realSharedDirFile)
		server := make(chan string, 1)
		resolve := func(string) string { return <-server }
		server <- "/mnt/old"
		resolveSharedDir("/shared", file, resolve)()

		realDir := resolveSharedDir("/shared", file, resolve)
		if got := realDir(); got != "/mnt/old" {
			t.Errorf("during the outage, the real path is %q, want /mnt/old", got)
		}
		server <- "/mnt/new"
		synctest.Wait()
		if got := realDir(); got != "/mnt/new" {
			t.Errorf("after the outage, the real path is %q, want /mnt/new", got)
		}
	})
}
