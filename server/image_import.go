package server

import (
	"context"
	"errors"
	"time"

	"llmos/proto/fault"
	"llmos/server/api"
	"llmos/server/controller"
)

// imageImportTimeout limits the import from a registry that sends data very slowly.
const imageImportTimeout = 6 * time.Hour

// startImport carries out an import for the controller in the background.
func (t *leaderTerm) startImport(e controller.ImportImage) {
	ctx, cancel := context.WithTimeout(t.ctx, imageImportTimeout)
	t.imageImports.Store(e.ID, cancel)
	t.server.background.Go(func() {
		defer t.cancelImport(e.ID)
		if err := t.callImportingNode(ctx, e); err != nil {
			t.enqueueEvent(t.ctx, controller.ImageImportProgressed{ID: e.ID, Err: fault.Crossed(err, false)})
		}
	})
}

func (t *leaderTerm) cancelImport(id uint64) {
	if cancel, isRunning := t.imageImports.LoadAndDelete(id); isRunning {
		cancel.(context.CancelFunc)()
	}
}

func (t *leaderTerm) callImportingNode(ctx context.Context, e controller.ImportImage) error {
	s := t.server
	st := s.fsm.State()
	node := st.Node(e.NodeID)
	if node == nil {
		return errors.New("the node was removed")
	}
	if err := api.AddRegistryRights(e.Request, st, s.KeyManager(), func() []string { return s.ServerHosts(ctx) }); err != nil {
		return err
	}
	agent, err := s.agentClient(node)
	if err != nil {
		return err
	}
	stream, err := agent.ImportImage(ctx, e.Request)
	if err != nil {
		return err
	}
	for {
		progress, err := stream.Recv()
		if err != nil {
			return err
		}
		t.enqueueEvent(t.ctx, controller.ImageImportProgressed{ID: e.ID, Progress: progress})
		if len(progress.Images) > 0 || progress.Problem != "" {
			return nil
		}
	}
}
