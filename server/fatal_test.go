package server

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/raftstore"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// startSingleServer starts a single-server cluster and returns its leader.
func startSingleServer(t *testing.T) *Server {
	t.Helper()
	cfg := newTestConfig(filepath.Join(t.TempDir(), "data"))
	cfg.Bootstrap, cfg.Timing, cfg.Log = true, FastTiming(), slog.New(slog.DiscardHandler)
	return startServer(t, cfg)
}

func startServer(t *testing.T, cfg Config) *Server {
	t.Helper()
	s, err := New(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	wait.For(t, "the server to become the leader", func() bool { return s.leaderTerm.Load() != nil })
	return s
}

// runUntilFatalError runs the server until it exits by itself, and returns its error.
func runUntilFatalError(t *testing.T, s *Server) error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- s.Run(context.Background()) }()
	err := wait.Receive(t, "Run() to return a fatal error", done, nil)
	if err == nil {
		t.Fatal("Run() returned nil, want a fatal error")
	}
	return err
}

func submitJobCommand(name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: &pb.JobSpec{Name: name,
		Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}}}}}}}
}

// TestServerExitsAfterRaftLogWriteFails closes the Raft database of a running leader.
func TestServerExitsAfterRaftLogWriteFails(t *testing.T) {
	s := startSingleServer(t)
	if _, err := s.Propose(context.Background(), submitJobCommand("before")); err != nil {
		t.Fatal(err)
	}
	if err := s.raft.DB.Close(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := s.Propose(ctx, submitJobCommand("after")); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNKNOWN {
		t.Errorf("Propose() with a closed Raft database returned %v, want an UNKNOWN error", err)
	}
	err := runUntilFatalError(t, s)
	f := fault.From(err)
	if !strings.Contains(f.Error(), s.cfg.DataDir) || f.Fault.Hint == "" {
		t.Errorf("Run() returned %q, want an error that names the data directory and has a hint", f.Error())
	}
}

// TestServerExitsOnStateHashMismatch proposes a VerifyHash command with a wrong hash.
func TestServerExitsOnStateHashMismatch(t *testing.T) {
	s := startSingleServer(t)
	if _, err := s.Propose(context.Background(), submitJobCommand("a")); err != nil {
		t.Fatal(err)
	}
	wrong := &pb.Command{Op: &pb.Command_VerifyHash{VerifyHash: &pb.VerifyHash{Index: s.fsm.State().Index(), Hash: make([]byte, 32)}}}
	if _, err := s.Propose(context.Background(), wrong); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNKNOWN {
		t.Errorf("Propose(VerifyHash) with a wrong hash returned %v, want an UNKNOWN error", err)
	}
	if err := runUntilFatalError(t, s); !strings.Contains(err.Error(), "differs from the leader's") {
		t.Errorf("Run() returned %q, want an error that the state hash differs from the leader's", err)
	}
}

// TestServerDoesNotStartWithCorruptDataDir corrupts the files of a stopped server.
func TestServerDoesNotStartWithCorruptDataDir(t *testing.T) {
	s := startSingleServer(t)
	for range 3 {
		if _, err := s.Propose(context.Background(), submitJobCommand("x"+randomID("", 4))); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil { // a clean stop takes a snapshot
		t.Fatal(err)
	}
	state, err := filepath.Glob(filepath.Join(s.cfg.DataDir, "raft", raftstore.SnapshotsDir, "*", "state.bin"))
	if err != nil || len(state) != 1 {
		t.Fatalf("Glob() for the snapshot's state.bin = %q, %v, want one file", state, err)
	}
	for _, path := range []string{state[0], filepath.Join(s.cfg.DataDir, "raft", raftstore.DBFile)} {
		whole, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, whole[:min(len(whole)/2, 2*os.Getpagesize())], 0o600); err != nil {
			t.Fatal(err)
		}
		opened, err := New(context.Background(), s.cfg)
		if err == nil {
			_ = opened.Close()
			t.Fatalf("New() succeeded with %s truncated, want an error", path)
		}
		if !strings.Contains(err.Error(), "corrupt") || fault.From(err).Fault.Hint == "" {
			t.Errorf("New() with %s truncated returned %v, want a \"corrupt\" error with a hint", path, err)
		}
		if err := os.WriteFile(path, whole, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	startServer(t, s.cfg)
}

// TestServerHandlesRapidLeadershipChanges sends leadership notifications faster than the server can
// start and stop its leader terms.
func TestServerHandlesRapidLeadershipChanges(t *testing.T) {
	s := startSingleServer(t)
	first := s.leaderTerm.Load()
	for range 5 {
		s.leaderCh <- false
		s.leaderCh <- true
	}
	wait.For(t, "a new leader term", func() bool { now := s.leaderTerm.Load(); return now != nil && now != first })
	if first.ctx.Err() == nil {
		t.Error("the context of the previous leader term is still active, want it canceled")
	}
	if _, err := s.Propose(context.Background(), submitJobCommand("still-here")); err != nil {
		t.Fatal(err)
	}
	if _, err := s.ConsistentState(context.Background()); err != nil {
		t.Fatal(err)
	}
	s.leaderCh <- false
	wait.For(t, "the leader term to end", func() bool { return s.leaderTerm.Load() == nil })
	if _, err := s.reader.Read(context.Background()); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
		t.Errorf("Read() after losing leadership returned %v, want an UNAVAILABLE error", err)
	}
}

func TestCloseIsIdempotentAndReleasesResources(t *testing.T) {
	s := startSingleServer(t)
	if err := errors.Join(s.Close(), s.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Propose(context.Background(), submitJobCommand("late")); err == nil {
		t.Error("Propose() after Close() succeeded, want an error")
	}
	startServer(t, s.cfg) // The data directory and the port can be reused.
}

// TestCloseCancelsCallWaitingForLeader checks that the call fails with an error that gives the
// reason. A call that is cut off after drainTimeout would get no reason.
func TestCloseCancelsCallWaitingForLeader(t *testing.T) {
	s := startSingleServer(t)
	s.leaderCh <- false
	wait.For(t, "the leader term to end", func() bool { return s.leaderTerm.Load() == nil })
	admin := transport.Identity{ClusterID: s.ClusterID(), Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: "admin"}
	creds, err := s.dir.keys.NewMemberCredentials(admin, nil, time.Hour, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	conn, err := transport.NewGRPCClient(s.Addr(), creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := pb.NewClusterServiceClient(conn).GetStatus(context.Background(), &pb.GetStatusRequest{Local: true}); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 2)
	go func() {
		_, err := pb.NewClusterServiceClient(conn).ListNodes(context.Background(), &pb.ListNodesRequest{})
		done <- err
	}()
	go func() {
		_, err := s.Propose(context.Background(), submitJobCommand("late"))
		done <- err
	}()
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	for range 2 {
		if err := <-done; fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
			t.Errorf("a call that was waiting for a leader returned %v after Close(), want an UNAVAILABLE error", err)
		}
	}
}

// TestStuckBackgroundWorkDoesNotBlockFatalExit simulates background work that waits forever for
// Raft after a failed write. The server must still exit with its error.
func TestStuckBackgroundWorkDoesNotBlockFatalExit(t *testing.T) {
	s := startSingleServer(t)
	never := make(chan struct{})
	defer close(never)
	s.background.Go(func() { <-never })
	if err := s.raft.DB.Close(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := s.Propose(ctx, submitJobCommand("after")); err == nil {
		t.Error("Propose() with a closed Raft database succeeded, want an error")
	}
	if err := runUntilFatalError(t, s); !strings.Contains(err.Error(), s.cfg.DataDir) {
		t.Errorf("Run() returned %q, want an error that names the data directory", err)
	}
}

// TestTokensCanBeCreatedAfterClusterClockJumpsAhead commits an entry whose timestamp is a year in
// the future.
func TestTokensCanBeCreatedAfterClusterClockJumpsAhead(t *testing.T) {
	s := startSingleServer(t)
	data, err := proto.Marshal(&pb.Entry{TimeMs: time.Now().AddDate(1, 0, 0).UnixMilli(), Commands: []*pb.Command{submitJobCommand("ahead")}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.raft.Apply(data).Wait(); err != nil {
		t.Fatal(err)
	}
	_, record, err := s.NewJoinToken(pb.MemberRole_MEMBER_ROLE_AGENT, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	results, err := s.Propose(context.Background(), &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: record}}})
	if err != nil || results[0].Fault != nil {
		t.Fatalf("Propose(CreateToken) after the cluster clock jumped ahead = %v, %v, want success", results, err)
	}
}
