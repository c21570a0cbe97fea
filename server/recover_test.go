package server

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/raftrecovery"
	"llmos/test/harness/raftlock"
	"llmos/test/harness/wait"
)

// TestRecoveredClusterWorksAfterRaftIndexJump recovers a cluster from its last server and joins a
// second server. Raft must accept a first entry after index 2^40, keep that entry across a restart,
// and send the preceding snapshot to the new server.
func TestRecoveredClusterWorksAfterRaftIndexJump(t *testing.T) {
	raftlock.Acquire(t)
	s := startSingleServer(t)
	if _, err := s.Propose(context.Background(), submitJobCommand("before")); err != nil {
		t.Fatal(err)
	}
	was := s.LocalState().Index()
	if _, err := OpenOffline(s.cfg.DataDir); err == nil || !strings.Contains(err.Error(), "another llmos process is using") {
		t.Errorf("OpenOffline() on a running server returned %v, want an error that another llmos process is using the directory", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	stopped, err := OpenOffline(s.cfg.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stopped.Recover(t.Context(), []raftrecovery.LastLogPosition{{Term: stopped.Last.Term, Index: stopped.Last.Index + 1}}); err == nil || !strings.Contains(err.Error(), "is ahead") {
		t.Errorf("Recover() on a server with a shorter log returned %v, want an error that another server is ahead", err)
	}
	if _, err := stopped.Recover(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	if err := stopped.Close(); err != nil {
		t.Fatal(err)
	}

	s = startServer(t, s.cfg)
	if s.LocalState().Index() < was+compat.GenerationIndexGap || s.LocalState().Job("before-1") == nil {
		t.Errorf("state index after recovery = %d, want at least %d and the job before-1 preserved", s.LocalState().Index(), was+compat.GenerationIndexGap)
	}
	submit := func(s *Server, name string) string {
		results, err := s.Propose(context.Background(), submitJobCommand(name))
		if err != nil {
			t.Fatal(err)
		}
		return results[0].JobId
	}
	if got := submit(s, "after"); got != "after-2000001" {
		t.Errorf("first job ID after recovery = %s, want after-2000001", got)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = startServer(t, s.cfg)

	token, record, err := s.NewJoinToken(pb.MemberRole_MEMBER_ROLE_SERVER, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Propose(context.Background(), &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: record}}}); err != nil {
		t.Fatal(err)
	}
	cfg := newTestConfig(filepath.Join(t.TempDir(), "second"))
	cfg.Timing, cfg.Log, cfg.Token, cfg.Join = FastTiming(), s.cfg.Log, token, []string{s.Addr()}
	second, err := New(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = second.Close() })
	last := submit(s, "last")
	wait.For(t, "the new server to replicate the jobs", func() bool { return second.LocalState().Job(last) != nil && second.LocalState().Job("before-1") != nil })
}
