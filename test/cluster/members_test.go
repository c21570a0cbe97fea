package cluster_test

import (
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

func removeServer(c *cluster.Cluster, req *pb.RemoveServerRequest) (*pb.RemoveServerResponse, error) {
	return c.NewClient().RemoveServer(c.Context(), req)
}

// raftMembers returns the IDs of all servers in the Raft configuration and the IDs of the voters.
func raftMembers(c *cluster.Cluster) (ids, voters []string) {
	for _, s := range c.Leader().ClusterStatus(context.Background(), true).Servers {
		ids = append(ids, s.Id)
		if s.Voter {
			voters = append(voters, s.Id)
		}
	}
	return ids, voters
}

// TestAnyServerExceptLastOneCanBeRemoved removes a stopped server, which must detect its removal
// when it restarts, and then the leader. Removing the last server must fail. One removed server
// joins again.
func TestAnyServerExceptLastOneCanBeRemoved(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	kept := submit(t, c, newJobSpec("kept", 1, 1, 0), "r-kept")
	stopped := followers(c, c.Leader())[0]
	_ = stopped.Stop()
	if _, err := removeServer(c, &pb.RemoveServerRequest{Server: "nobody"}); err == nil || !strings.Contains(err.Error(), `the cluster has no server "nobody"`) {
		t.Errorf("RemoveServer() of an unknown server returned %v, want \"the cluster has no server\"", err)
	}
	if _, err := removeServer(c, &pb.RemoveServerRequest{Server: stopped.Config.Name}); err != nil {
		t.Fatalf("RemoveServer() of a stopped server failed: %v", err)
	}
	c.WaitVoters(2)
	stopped.Start()
	if err := <-stopped.Ended(); !errors.Is(err, server.ErrRemoved) {
		t.Errorf("the removed server exited with %v after its restart, want ErrRemoved", err)
	}
	stopped.Server = nil
	if err := stopped.TryStart(); !errors.Is(err, server.ErrRemoved) {
		t.Errorf("the second restart of the removed server returned %v, want ErrRemoved", err)
	}

	leader := c.Leader()
	other := c.Servers[slices.IndexFunc(c.Servers, func(s *cluster.Server) bool { return s != leader && s != stopped })]
	if _, err := removeServer(c, &pb.RemoveServerRequest{Server: leader.ServerID()}); err != nil {
		t.Fatalf("RemoveServer() of the leader failed: %v", err)
	}
	if err := <-leader.Ended(); !errors.Is(err, server.ErrRemoved) {
		t.Errorf("the removed leader exited with %v, want ErrRemoved", err)
	}
	leader.Server = nil
	if c.Leader() != other {
		t.Error("Leader() returned a removed server, want the remaining server")
	}
	if _, err := removeServer(c, &pb.RemoveServerRequest{Server: other.ServerID()}); err == nil ||
		!strings.Contains(err.Error(), "cannot remove server "+other.ServerID()+", because the cluster would lose quorum: the server is the only voter; nothing was changed") {
		t.Errorf("RemoveServer() of the last server returned %v, want an error about quorum loss", err)
	}

	was := stopped.Config.Name
	stopped.Config.Rejoin, stopped.Config.Join, stopped.Config.Token = true, nil, ""
	stopped.Start()
	c.WaitVoters(2)
	if again := submit(t, c, newJobSpec("kept", 1, 1, 0), "r-kept"); again != kept {
		t.Errorf("the repeated SubmitJob() returned %s, want %s", again, kept)
	}
	if ids, _ := raftMembers(c); !slices.Contains(ids, stopped.ServerID()) {
		t.Errorf("the Raft configuration lacks the rejoined server %s; members: %v", was, ids)
	}
}

// TestRemoveServerRefusesToBreakQuorum checks that a live server cannot be removed while one of
// three servers is down.
func TestRemoveServerRefusesToBreakQuorum(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	others := followers(c, c.Leader())
	_ = others[0].Stop()
	wait.For(t, "RemoveServer() to report a missing quorum", func() bool {
		_, err := removeServer(c, &pb.RemoveServerRequest{Server: others[1].ServerID()})
		return err != nil && strings.Contains(err.Error(), "of the 2 remaining voters, only 1 would be reachable, which is not a majority; nothing was changed")
	})
	if _, voters := raftMembers(c); len(voters) != 3 {
		t.Errorf("the voters are %v, want 3", voters)
	}
}

// TestServerRemovalWaitsForReplacementToJoin checks that a removal with Replace set completes only
// after a new server has joined.
func TestServerRemovalWaitsForReplacementToJoin(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	old := followers(c, c.Leader())[0]
	req := &pb.RemoveServerRequest{Server: old.Config.Name, Replace: true}
	resp, err := removeServer(c, req)
	if err != nil || !strings.HasPrefix(resp.GetWaitsFor(), "no new server has joined yet") || len(resp.Voters) != 3 {
		t.Fatalf("RemoveServer(Replace) before a new server joined returned %v, %v; want 3 voters and a wait for the new server", resp, err)
	}
	id := old.ServerID()
	c.AddServer()
	wait.For(t, "the removal of the old server", func() bool {
		req.Voters = resp.Voters
		resp, err = removeServer(c, req)
		return err == nil && resp.WaitsFor == ""
	})
	if ids, voters := raftMembers(c); slices.Contains(ids, id) || len(voters) != 3 {
		t.Errorf("the Raft configuration has the servers %v and the voters %v, want 3 voters without the replaced server %s", ids, voters, id)
	}
}

// TestClonedServerJoinsOnlyAfterOriginalStops starts a server from a copy of another server's data
// directory. The copy is rejected while the original runs. After the original stops, the copy
// replaces it under a new server ID.
func TestClonedServerJoinsOnlyAfterOriginalStops(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	c := cluster.Start(t, 3)
	original := followers(c, c.Leader())[0]
	old := original.ServerID()
	_ = original.Stop()
	twin := &cluster.Server{Config: original.Config}
	twin.Config.DataDir = filepath.Join(t.TempDir(), "copy")
	twin.Config.Listen, twin.Config.Network = "127.0.0.1:0", nil
	if out, err := exec.Command("cp", "-a", original.Config.DataDir, twin.Config.DataDir).CombinedOutput(); err != nil {
		t.Fatalf("cannot copy the data directory: %v: %s", err, out)
	}
	original.Start()
	c.WaitVoters(3)
	err := twin.TryStart()
	checkErrorKind(t, "starting a copy next to its original", err, conflict)
	if err == nil || !strings.Contains(err.Error(), "is a copy of "+original.Config.DataDir) || !strings.Contains(err.Error(), "but server "+old+" is still running at") {
		t.Errorf("starting a copy next to its original returned %v, want an error that the original is still running", err)
	}
	_ = original.Stop()
	if err := twin.TryStart(); err != nil {
		t.Fatalf("starting a copy after its original stopped failed: %v", err)
	}
	defer twin.Stop()
	if twin.ServerID() == old {
		t.Errorf("the copy has the original's server ID %s, want a new ID", old)
	}
	wait.For(t, "the copy to replace the original as a voter", func() bool {
		ids, voters := raftMembers(c)
		return !slices.Contains(ids, old) && slices.Contains(voters, twin.ServerID()) && len(voters) == 3
	})
	original.Start() // The original is no longer a member, so gossip adds it as a new server.
	c.Leader()
}

// TestClonedServerNeedsQuorumOrMovedFlagToStart starts a server from a copied data directory while
// the other server is down. The start must fail because no quorum can admit the copy, and the error
// must list the recovery options. With --moved, both copies must start.
func TestClonedServerNeedsQuorumOrMovedFlagToStart(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	c := cluster.Start(t, 2)
	for _, s := range c.Servers {
		_ = s.Stop()
	}
	for _, s := range c.Servers {
		moved := s.Config.DataDir + "-moved"
		if out, err := exec.Command("cp", "-a", s.Config.DataDir, moved).CombinedOutput(); err != nil {
			t.Fatalf("cannot copy the data directory: %v: %s", err, out)
		}
		s.Config.DataDir = moved
	}
	err := c.Servers[0].TryStart()
	checkErrorKind(t, "without a majority", err, pb.ErrorKind_ERROR_KIND_UNAVAILABLE)
	if err == nil || !strings.Contains(err.Error(), "no quorum of servers is reachable to admit the server; nothing was changed") || !strings.Contains(err.Error(), "llmos server recover") || !strings.Contains(err.Error(), "--moved") {
		t.Errorf("starting a copy without a quorum returned %v, want an error that lists the recovery options", err)
	}
	for _, s := range c.Servers {
		s.Config.Moved = true
		s.Start()
	}
	c.Leader()
	for _, s := range c.Servers {
		if err := s.Stop(); err != nil {
			t.Error(err)
		}
		s.Config.Moved = false
		s.Start()
	}
	c.Leader()
}

// TestCopiedDataDirOfSoleServerKeepsServerID checks that the data directory of a single-server
// cluster can be copied or moved freely.
func TestCopiedDataDirOfSoleServerKeepsServerID(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 1)
	s := c.Servers[0]
	id := s.ServerID()
	_ = s.Stop()
	if out, err := exec.Command("cp", "-a", s.Config.DataDir, s.Config.DataDir+"-copy").CombinedOutput(); err != nil {
		t.Fatalf("cannot copy the data directory: %v: %s", err, out)
	}
	s.Config.DataDir += "-copy"
	if s.Start(); s.ServerID() != id {
		t.Errorf("the server ID is %s after the copy, want %s", s.ServerID(), id)
	}
	c.Leader()
}
