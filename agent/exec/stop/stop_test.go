package stop

import (
	"io/fs"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/taskfs"
)

func TestGracePeriodEndsWhileFileOperationsBlock(t *testing.T) {
	done := make(chan struct{})
	defer close(done)
	over := Start(Request{Signal: unix.SIGTERM, Grace: time.Millisecond,
		List:              func(unix.Signal) []*Process { <-done; return nil },
		OpenCheckpointDir: func() (*taskfs.Dir, error) { <-done; return nil, fs.ErrNotExist },
	}, done)
	select {
	case <-over:
	case <-time.After(time.Minute):
		t.Fatal("the channel from Start is still open, want it closed after the grace period")
	}
}
