package content

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/taskenv"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

var discardLogger = slog.New(slog.DiscardHandler)

// managerHarness is a test harness for one Manager. The Manager fetches content directly from other
// Managers in the test, and the harness records the reports that it sends to the servers.
type managerHarness struct {
	manager *Manager
	others  map[string]*Manager // by node ID
	sent    []*pb.CheckpointReport
}

func newManagerHarness(t *testing.T) *managerHarness {
	t.Helper()
	r := &managerHarness{others: map[string]*Manager{}}
	v, err := NewManager(ManagerOptions{Dir: t.TempDir(), Site: taskenv.Site{TasksDir: t.TempDir()}, Log: discardLogger,
		Report: func(c *pb.CheckpointReport) { r.sent = append(r.sent, c) },
		Fetch:  func(ctx context.Context, p FetchRequest) error { return r.fetchFromPeers(ctx, t.TempDir(), p) }})
	if err != nil {
		t.Fatal(err)
	}
	v.Store.Reserve, r.manager = 0, v
	return r
}

// takeReports returns the reports sent since the last call, and acknowledges them as the servers
// would.
func (r *managerHarness) takeReports() []*pb.CheckpointReport {
	sent := r.sent
	r.sent = nil
	r.manager.MarkAcked(sent)
	return sent
}

// fetchFromPeers copies content from the first of the other nodes' Managers that has it.
func (r *managerHarness) fetchFromPeers(ctx context.Context, through string, p FetchRequest) error {
	err := error(fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no node answers"))
	for _, from := range p.FallbackSources {
		if v := r.others[from.GetNodeId()]; v != nil {
			if err = v.copyTo(ctx, r.manager, through, p.Digest); err == nil {
				return nil
			}
		}
	}
	return err
}

func (mgr *Manager) copyTo(ctx context.Context, to *Manager, through string, d chunk.Digest) error {
	if _, err := dirtree.Stage(ctx, mgr.Store.Store, d, through, stageOptions); err != nil {
		return err
	}
	root, err := os.OpenRoot(through)
	if err != nil {
		return err
	}
	defer root.Close()
	entries, err := os.ReadDir(through)
	if err != nil || len(entries) != 1 {
		return errors.Join(err, errors.New("a test copies one file or folder"))
	}
	m, err := dirtree.SavePath(ctx, to.Store.Store, filepath.Join(through, entries[0].Name()), dirtree.SaveOptions{})
	if err == nil {
		to.Store.Unpin(m.Digest())
	}
	return err
}

func failOnError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var stageOptions = dirtree.StageOptions{UID: -1, GID: -1, Access: chunk.ReadOnly}
