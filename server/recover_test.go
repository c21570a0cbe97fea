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
)

// TestRecoveredClusterWorksAfterRaftIndexJump recovers a cluster from its last server and joins a
// second server. Raft must accept a first entry after index 2^40, keep that entry across a restart,
// and send the preceding snapshot to the new server.
func TestRecoveredClusterWorksAfterRaftIndexJump(t *testing.T) {
	s := alone(t)
	if _, err := s.Propose(context.Background(), job("before")); err != nil {
		t.Fatal(err)
	}
	was := s.LocalState().Index()
	if _, err := OpenOffline(s.cfg.DataDir); err == nil || !strings.Contains(err.Error(), "another llmos process is using") {
		t.Errorf("a running server was opened: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	stopped, err := OpenOffline(s.cfg.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stopped.Recover(t.Context(), []raftrecovery.LastLogPosition{{Term: stopped.Last.Term, Index: stopped.Last.Index + 1}}); err == nil || !strings.Contains(err.Error(), "is ahead") {
		t.Errorf("a server that is behind: %v", err)
	}
	if _, err := stopped.Recover(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	if err := stopped.Close(); err != nil {
		t.Fatal(err)
	}

	s = begin(t, s.cfg)
	if s.LocalState().Index() < was+compat.GenerationIndexGap || s.LocalState().Job("before-1") == nil {
		t.Errorf("it goes on at index %d, and was at %d", s.LocalState().Index(), was)
	}
	submit := func(s *Server, name string) string {
		results, err := s.Propose(context.Background(), job(name))
		if err != nil {
			t.Fatal(err)
		}
		return results[0].JobId
	}
	if got := submit(s, "after"); got != "after-2000001" {
		t.Errorf("the next job is %s", got)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = begin(t, s.cfg)

	token, record, err := s.NewJoinToken(pb.MemberRole_MEMBER_ROLE_SERVER, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Propose(context.Background(), &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: record}}}); err != nil {
		t.Fatal(err)
	}
	cfg := homeConfig(filepath.Join(t.TempDir(), "second"))
	cfg.Timing, cfg.Log, cfg.Token, cfg.Join = FastTiming(), s.cfg.Log, token, []string{s.Addr()}
	second, err := New(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = second.Close() })
	last := submit(s, "last")
	waitFor(t, func() bool { return second.LocalState().Job(last) != nil && second.LocalState().Job("before-1") != nil })
}
