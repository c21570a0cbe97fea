package save

import (
	"log/slog"
	"testing"

	"llmos/agent/content"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

var discardLogger = slog.New(slog.DiscardHandler)

// failOnError accepts a *testing.T or a *rapid.T.
func failOnError(t interface{ Fatal(args ...any) }, err error) {
	if err != nil {
		t.Fatal(err)
	}
}

// newTestManager returns a Manager that discards its reports.
func newTestManager(t *testing.T, site taskenv.Site) *content.Manager {
	t.Helper()
	manager, err := content.NewManager(content.ManagerOptions{Dir: t.TempDir(), Site: site, Log: discardLogger, Report: func(*pb.CheckpointReport) {}})
	if err != nil {
		t.Fatal(err)
	}
	manager.Store.Reserve = 0
	return manager
}
