package server_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
	"llmos/transport"
)

func submitJob(t *testing.T, c *cluster.Cluster, name, request string) (jobID string) {
	t.Helper()
	resp, err := c.Client().SubmitJob(c.Context(), &pb.SubmitJobRequest{RequestId: request, Spec: newJobSpec(name)})
	if err != nil {
		t.Fatalf("SubmitJob(%s) failed: %v", name, err)
	}
	return resp.JobId
}

func newJobSpec(name string) *pb.JobSpec {
	return &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Roles: []*pb.RoleSpec{{
		Name: "worker", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{CpuMilli: 100, MemoryBytes: 1 << 20}}}}
}

func TestSingleServerKeepsJobsAcrossRestart(t *testing.T) {
	c := cluster.Start(t, 1)
	id := submitJob(t, c, "alone", "r-1")
	s := c.Servers[0]
	if err := s.Stop(); err != nil {
		t.Fatalf("Stop() failed: %v", err)
	}
	s.Start() // Bootstrap is still set, but is ignored when the data directory already contains a cluster.
	if again := submitJob(t, c, "alone", "r-1"); again != id {
		t.Fatalf("SubmitJob() retried after a restart returned job %s, want the original job %s", again, id)
	}
	view, err := c.Client().GetJob(c.Context(), &pb.GetJobRequest{JobId: id})
	if err != nil || view.Job.State != pb.JobState_JOB_STATE_PENDING {
		t.Fatalf("GetJob() after a restart = %v, %v, want a pending job", view, err)
	}
	status, err := c.Client().GetStatus(c.Context(), &pb.GetStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if status.InvariantFault != "" || status.LeaderId != s.ServerID() || status.ClusterId != s.ClusterID() || len(status.StateHash) != 32 {
		t.Fatalf("GetStatus() = %v, want no invariant fault, leader %s, cluster %s and a 32-byte state hash", status, s.ServerID(), s.ClusterID())
	}
}

func TestNewClusterKeepsDefaultQueueOutputsPrivate(t *testing.T) {
	s := cluster.Start(t, 1).Servers[0]
	wait.For(t, "the cluster record", func() bool { return s.LocalState().Cluster() != nil })
	if st := s.LocalState(); state.SharesDefaultOutputs(st, st.Cluster()) {
		t.Errorf("SharesDefaultOutputs() = true for the new cluster %v, want false", st.Cluster())
	}
}

func TestAcknowledgedSubmitsSurviveLeaderLoss(t *testing.T) {
	c := cluster.Start(t, 3)
	acknowledged := map[string]string{}
	for i := range 20 {
		name := fmt.Sprintf("job%d", i)
		acknowledged[name] = submitJob(t, c, name, "r-"+name)
		if i == 10 {
			_ = c.Leader().Stop()
		}
	}
	leader := c.Leader()
	s, err := leader.ConsistentState(c.Context())
	if err != nil {
		t.Fatal(err)
	}
	for name, id := range acknowledged {
		if job := s.Job(id); job == nil || job.Spec.Name != name {
			t.Errorf("acknowledged job %s (%s) is %v on the new leader, want a job with that name", name, id, job)
		}
	}
	for _, other := range c.Servers {
		if other.Server == nil {
			other.Start()
		}
	}
	same := func() bool {
		want := leader.LocalState()
		for _, other := range c.Servers {
			if got := other.LocalState(); got.Index() != want.Index() || got.Hash() != want.Hash() {
				return false
			}
		}
		return true
	}
	wait.For(t, "equal states on all servers", same)
}

func TestFollowerErrorsIdentifyLeader(t *testing.T) {
	c := cluster.Start(t, 3)
	leader := c.Leader()
	for _, s := range c.Servers {
		if s == leader {
			continue
		}
		_, err := s.Propose(c.Context(), &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: newJobSpec("x")}}})
		if f := fault.From(err); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_LEADER || f.Fault.LeaderAddr != leader.Addr() {
			t.Errorf("Propose() on a follower returned %v, want a NOT_LEADER error with the leader's address", err)
		}
		if _, err := s.ConsistentState(c.Context()); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_LEADER {
			t.Errorf("ConsistentState() on a follower returned %v, want a NOT_LEADER error", err)
		}
	}
}

func TestEveryServerKnowsTheAddressesOfAllServers(t *testing.T) {
	c := cluster.Start(t, 3)
	c.Leader()
	// The servers share a host, so each of its addresses appears once for each server.
	want := slices.Sorted(slices.Values(slices.Repeat(append(transport.HostAddresses(), "127.0.0.1"), len(c.Servers))))
	for _, s := range c.Servers {
		wait.For(t, fmt.Sprint("the hosts ", want), func() bool {
			return slices.Equal(slices.Sorted(slices.Values(s.ServerHosts(c.Context()))), want)
		})
	}
}

// A follower must know the hosts before it wins an election, because the old leader may then be down.
func TestEveryServerKnowsTheHostsOfAllServers(t *testing.T) {
	c := cluster.Start(t, 3)
	c.Leader()
	lacksHost := func(v *pb.ServerStatus) bool { return v.BootId == "" || v.Host == "" }
	for _, s := range c.Servers {
		wait.For(t, "the hosts of three servers", func() bool {
			servers := s.Servers()
			return len(servers) == 3 && !slices.ContainsFunc(servers, lacksHost)
		})
	}
}

// TestWipedServerReplacesOldMemberAtSameAddress simulates the loss of a server's disk. The server
// rejoins at the same address with a new ID, and replaces its old Raft membership. A removal by
// address must not remove the new server.
func TestWipedServerReplacesOldMemberAtSameAddress(t *testing.T) {
	c := cluster.Start(t, 3)
	leader := c.Leader()
	var lost *cluster.Server
	for _, s := range c.Servers {
		if s != leader {
			lost = s
		}
	}
	oldID := lost.ServerID()
	_ = lost.Stop()
	lost.Config.DataDir += "-new"
	lost.Config.Token = c.Token(pb.MemberRole_MEMBER_ROLE_SERVER)
	lost.Config.Bootstrap = false
	lost.Config.Join = c.Addrs()
	early, err := c.Client().RemoveServer(c.Context(), &pb.RemoveServerRequest{Server: lost.Config.Listen, Replace: true})
	if err != nil || early.ServerId != oldID || early.WaitsFor == "" {
		t.Fatalf("RemoveServer(Replace) before the new server starts = %v, %v, want a pending replacement of %s", early, err, oldID)
	}
	lost.Start()
	wait.For(t, "the new server to replace the lost server as a voter", func() bool {
		voters := map[string]bool{}
		for _, v := range c.Leader().ClusterStatus(context.Background(), true).Servers {
			voters[v.Id] = v.Voter
		}
		_, old := voters[oldID]
		return len(voters) == 3 && voters[lost.ServerID()] && !old
	})
	_, err = c.Client().RemoveServer(c.Context(), &pb.RemoveServerRequest{Server: lost.Addr()})
	want := fmt.Sprintf("%q is ambiguous: server %s has already left the cluster, and the running server %s has replaced it; nothing was changed", lost.Addr(), oldID, lost.ServerID())
	if err == nil || fault.From(err).Fault.Message != want || fault.From(err).Fault.Hint != "the old server needs no removal; to remove the running server, run: llmos server rm "+lost.ServerID() {
		t.Fatalf("RemoveServer() by address returned %v, want %q with a hint that names the running server", err, want)
	}
	for _, req := range []*pb.RemoveServerRequest{{Server: oldID, Voters: early.Voters}, {Server: lost.Addr()}, {Server: lost.Config.Name}} {
		req.Replace = true
		if resp, err := c.Client().RemoveServer(c.Context(), req); err != nil || resp.ServerId != oldID || resp.WaitsFor != "" {
			t.Fatalf("RemoveServer(%s, Replace) = %v, %v, want server %s replaced", req.Server, resp, err, oldID)
		}
	}
	c.WaitVoters(3)
}

func TestServerJoinRejectsAgentAndMalformedTokens(t *testing.T) {
	c := cluster.Start(t, 1)
	cfg := c.Servers[0].Config
	cfg.DataDir, cfg.Bootstrap, cfg.Listen = t.TempDir(), false, "127.0.0.1:0"
	cfg.Join, cfg.Token = c.Addrs(), c.Token(pb.MemberRole_MEMBER_ROLE_AGENT)
	joiner := &cluster.Server{Config: cfg}
	if err := joiner.TryStart(); err == nil {
		t.Fatal("TryStart() of a server with an agent's join token succeeded, want an error")
	}
	joiner.Config.Token = "llmos1.not.a.token.x"
	if err := joiner.TryStart(); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID || !strings.Contains(err.Error(), "token") {
		t.Fatalf("TryStart() with a malformed join token returned %v, want an INVALID error about the token", err)
	}
}
