package stop

import (
	"io/fs"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/taskfs"
	"llmos/test/wait"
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
