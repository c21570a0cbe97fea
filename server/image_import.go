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

// importImage carries out an import for the controller, and returns when the call has ended.
func (t *leaderTerm) importImage(e controller.ImportImage) {
	if err := t.callImportingNode(e); err != nil {
		t.enqueueEvent(t.ctx, controller.ImageImportProgressed{ID: e.ID, Err: fault.Crossed(err, false)})
	}
}

func (t *leaderTerm) callImportingNode(e controller.ImportImage) error {
	ctx, cancel := context.WithTimeout(t.ctx, imageImportTimeout)
	defer cancel()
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
