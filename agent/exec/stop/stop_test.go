package stop

import (
	"io/fs"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/taskfs"
	"llmos/test/harness/wait"
)

func TestGracePeriodEndsWhileFileOperationsBlock(t *testing.T) {
	done := make(chan struct{})
	defer close(done)
	over := Start(Request{Signal: unix.SIGTERM, Grace: time.Millisecond,
		List:              func(unix.Signal) []*Process { <-done; return nil },
		OpenCheckpointDir: func() (*taskfs.Dir, error) { <-done; return nil, fs.ErrNotExist },
	}, done)
	wait.For(t, "the channel from Start to close after the grace period", func() bool {
		select {
		case <-over:
			return true
		default:
			return false
		}
	})
}

func TestFinishedContainerExitsWhileAnotherProcessIsBusy(t *testing.T) {
	busy := &Process{PID: 1, state: 'S', program: "llmos", catches: true}
	starter := &Process{PID: 2, state: 'T', program: "starter", children: []*Process{{PID: 3, state: 'Z'}}}
	resumed := false
	s := &stopper{sig: unix.SIGTERM, signaled: map[processKey]bool{busy.key(): true}}
	s.send = func(p *Process, sig unix.Signal) { resumed = p == starter && sig == unix.SIGCONT }
	s.signalNextProcesses([]*Process{busy, starter})
	if !resumed {
		t.Error("the init process of the finished container stays suspended")
	}
}
