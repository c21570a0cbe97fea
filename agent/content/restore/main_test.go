package restore

import (
	"log/slog"
	"testing"

	"llmos/agent/content"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// newTestRestorer returns a Restorer whose Manager discards its reports.
func newTestRestorer(t *testing.T, site taskenv.Site) *Restorer {
	t.Helper()
	o := content.ManagerOptions{Dir: t.TempDir(), Site: site, Log: slog.New(slog.DiscardHandler), Report: func(*pb.CheckpointReport) {}}
	manager, err := content.NewManager(o)
	if err != nil {
		t.Fatal(err)
	}
	return New(manager, Options{})
}
