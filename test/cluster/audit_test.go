package cluster_test

import (
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/audit"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// readAuditLog fetches the cluster-wide audit log through one server. It omits the join entries
// from the cluster's setup.
func readAuditLog(t *testing.T, c *cluster.Cluster, at *cluster.Server) (lines []audit.Line, servers map[string]*pb.AuditStanding) {
	t.Helper()
	stream, err := pb.NewAuditServiceClient(c.Conn(at)).ListAudit(c.Context(), &pb.ListAuditRequest{})
	servers = map[string]*pb.AuditStanding{}
	for err == nil {
		var part *pb.AuditPart
		part, err = stream.Recv()
		for _, text := range part.GetLines() {
			var l audit.Line
			if err := json.Unmarshal([]byte(text), &l); err != nil {
				t.Fatal(err)
			}
			if l.Method != "Join" && l.Method != "CreateJoinToken" {
				lines = append(lines, l)
			}
		}
		for _, s := range part.GetServers() {
			servers[s.Server] = s
		}
	}
	if !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	return lines, servers
}

// TestAuditLogMergesEntriesFromAllServers makes changes through each server and reads the combined
// audit log. One server is restarted during the test, and one is down at the end.
func TestAuditLogMergesEntriesFromAllServers(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	leader := c.Leader()
	others := followers(c, leader)
	submit := func(at *cluster.Server, name string) {
		t.Helper()
		spec := newJobSpec(name, 1, 1, 0)
		spec.Roles[0].Env = map[string]string{"HF_TOKEN": "hunter2"}
		if _, err := c.API(at).SubmitJob(c.Context(), newSubmitRequest("r-"+name, spec)); err != nil {
			t.Fatal(err)
		}
	}
	submit(leader, "one")
	submit(others[0], "two")
	_, err := c.API(others[1]).StopJob(c.Context(), &pb.StopJobRequest{JobId: "one-1"})
	if err != nil {
		t.Fatal(err)
	}
	_, err = c.API(others[1]).SetQueues(c.Context(), &pb.SetQueuesRequest{Remove: []string{"nothing"}})
	if err == nil {
		t.Fatal("SetQueues() removed a nonexistent queue, want an error")
	}
	if _, err := pb.NewAccessServiceClient(c.Conn(leader)).RevokeAccess(c.Context(), &pb.RevokeAccessRequest{Person: "u-000000000009"}); err != nil {
		t.Fatal(err)
	}
	restarted := others[0].ServerID()
	if err := others[0].Stop(); err != nil {
		t.Fatal(err)
	}
	submit(leader, "three")
	others[0].Start()
	wait.For(t, "the restarted server to catch up", func() bool { return others[0].LocalState().Index() >= leader.LocalState().Index() })

	type row struct{ method, job, server string }
	want := []row{{"SubmitJob", "one-1", leader.ServerID()}, {"SubmitJob", "two-1", restarted}, {"StopJob", "one-1", others[1].ServerID()},
		{"RevokeAccess", "", leader.ServerID()},
		{"SubmitJob", "three-1", leader.ServerID()}}
	for _, at := range c.Servers {
		var got []row
		var lines []audit.Line
		var servers map[string]*pb.AuditStanding
		wait.For(t, "the others to reach the restarted server", func() bool {
			lines, servers = readAuditLog(t, c, at)
			return servers[restarted].GetUnreached() == ""
		})
		for _, l := range lines {
			if l.Actor == "" || l.Role != "user" || l.Address != "127.0.0.1" || strings.Contains(string(l.Request), "hunter2") {
				t.Errorf("an audit entry is %+v, want an actor, the role user, the address 127.0.0.1 and no environment values", l)
			}
			if l.Outcome == "done" {
				got = append(got, row{l.Method, l.Job, l.Server})
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("ListAudit() through %s returned %v, want %v", at.Config.Name, got, want)
		}
		for id, s := range servers {
			if s.Unreached != "" || len(s.Differs) > 0 || s.Lost > 0 {
				t.Errorf("the audit status of server %s is %v, want a reachable server without different or lost entries", id, s)
			}
		}
		if len(servers) != 3 {
			t.Errorf("ListAudit() returned the status of %d servers, want 3", len(servers))
		}
	}
	gone := others[1].ServerID()
	if err := others[1].Stop(); err != nil {
		t.Fatal(err)
	}
	if lines, servers := readAuditLog(t, c, leader); servers[gone].GetUnreached() == "" || len(lines) < len(want) {
		t.Errorf("ListAudit() returned %d entries and the status %v for the stopped server, want at least %d entries and an unreachable server", len(lines), servers[gone], len(want))
	}
}

// TestRepeatedDenialsProduceOneAuditEntry repeats a user-only call with an agent's credentials. The
// server that received the calls must log them as one entry.
func TestRepeatedDenialsProduceOneAuditEntry(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 1)
	server := c.Servers[0]
	agent := c.Agent("node", 4, 0)
	conn, err := transport.NewGRPCClient(server.Addr(), agent.Credentials(), pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for range 5 {
		if _, err := pb.NewClusterServiceClient(conn).ListJobs(c.Context(), &pb.ListJobsRequest{}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
			t.Fatalf("ListJobs() with an agent's credentials returned %v, want a denial", err)
		}
	}
	if err := server.Stop(); err != nil { // stopping flushes the counted denials
		t.Fatal(err)
	}
	server.Start()
	lines, _ := readAuditLog(t, c, server)
	if len(lines) != 1 || lines[0].Actor != agent.Node.Id || lines[0].Count != 5 || lines[0].Outcome != "denied" {
		t.Errorf("ListAudit() returned %+v, want one entry for the agent's 5 denied calls", lines)
	}
}
