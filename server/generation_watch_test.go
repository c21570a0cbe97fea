package server_test

import (
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// TestOldServerStopsAfterRecovery starts a server that missed a quorum recovery. The server has no
// leader and no agents, so it must get the new generation from the recovered server.
func TestOldServerStopsAfterRecovery(t *testing.T) {
	c := cluster.Start(t, 2)
	c.WaitSameState()
	survivor, old := c.Servers[0], c.Servers[1]
	for _, s := range c.Servers {
		_ = s.Stop()
	}
	offline, err := server.OpenOffline(survivor.Config.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	_, err = offline.Recover(t.Context(), nil)
	if _ = offline.Close(); err != nil {
		t.Fatal(err)
	}
	old.Start() // before the recovered server, so that the first poll finds nothing
	survivor.Start()
	err = wait.Receive(t, "the old server to stop", old.Ended(), nil)
	old.Server = nil
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_OUTDATED {
		t.Fatalf("the old server stopped with %v, want an OUTDATED error", err)
	}
	if again := old.TryStart(); again == nil || again.Error() != err.Error() {
		t.Fatalf("TryStart() of the outdated server returned %v, want %v", again, err)
	}
	old.Config.Rejoin = true
	old.Start()
	c.WaitVoters(2)
}
