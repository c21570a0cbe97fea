package server

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/raftlock"
	"llmos/test/harness/wait"
)

func TestServerRejectsNewJobsWhenDiskSpaceIsLow(t *testing.T) {
	submit := &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{}}}
	stop := &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{}}}
	const sentence = "the leader, server s-1, has only 100 MiB of free disk space in /data; new jobs are rejected below 128 MiB"
	for name, c := range map[string]struct {
		command    *pb.Command
		free, size int64
		want       string
	}{
		"a submit with room":                {submit, minFreeDiskBytes, 1 << 40, ""},
		"a submit without":                  {submit, 100 << 20, 1 << 40, sentence},
		"a stop goes through":               {stop, 0, 1 << 40, ""},
		"what cannot be seen does not stop": {submit, 0, 0, ""},
	} {
		err := checkDiskSpaceForSubmit([]*pb.Command{stop, c.command}, "s-1", "/data", c.free, c.size)
		if (err == nil) != (c.want == "") || err != nil && fault.From(err).Fault.Message != c.want {
			t.Errorf("%s: checkDiskSpaceForSubmit() = %v, want error message %q", name, err, c.want)
		}
	}
}

func TestLeaderWithFullDiskTransfersLeadership(t *testing.T) {
	raftlock.Acquire(t)
	var free [2]atomic.Int64
	config := func(i int) Config {
		cfg := newTestConfig(filepath.Join(t.TempDir(), "data"))
		free[i].Store(1 << 30)
		cfg.Timing, cfg.Bootstrap, cfg.diskSpace = FastTiming(), i == 0, func() (int64, int64) { return free[i].Load(), 1 << 40 }
		return cfg
	}
	first := startServer(t, config(0))
	token, record, err := first.NewJoinToken(pb.MemberRole_MEMBER_ROLE_SERVER, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := first.Propose(t.Context(), &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: record}}}); err != nil {
		t.Fatal(err)
	}
	cfg := config(1)
	cfg.Token, cfg.Join = token, []string{first.Addr()}
	second, err := New(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = second.Close() })

	for full, next := range []*Server{second, first} {
		free[full].Store(minFreeDiskBytes - 1)
		free[1-full].Store(minSuccessorDiskBytes)
		wait.For(t, "the server with free disk space to accept a job", func() bool {
			_, err := next.Propose(t.Context(), submitJobCommand("train"))
			return err == nil
		})
	}
	if first.usageFlushed.Load() {
		t.Error("usageFlushed is true after the first server became the leader again, want false so that it accepts traffic reports")
	}
}
