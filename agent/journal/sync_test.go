package journal

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/synctrace"
)

// The agent starts a task as soon as RecordAssignments returns without an error.
func TestTaskAssignmentsAreSyncedToDiskBeforeCallReturns(t *testing.T) {
	j, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	record := func(n int) func() error {
		return func() error { return j.RecordAssignments(uint64(n), []*pb.Assignment{newAssignment(n)}) }
	}
	var durable []byte
	if err := synctrace.Run(t, record(1), func(path string) unix.Errno { durable, _ = os.ReadFile(path); return 0 }); err != nil {
		t.Fatal(err)
	}
	afterPowerLoss, err := openJournalFromBytes(t, durable)
	if err != nil {
		t.Fatal(err)
	}
	defer afterPowerLoss.Close()
	if got := formatTasks(afterPowerLoss); got != "j-1 @1" {
		t.Errorf("the journal after a power loss has the tasks %q, want \"j-1 @1\"", got)
	}
	if err := synctrace.Run(t, record(2), func(string) unix.Errno { return unix.EIO }); !errors.Is(err, unix.EIO) || formatTasks(j) != "j-1 @1" {
		t.Errorf("the journal after a failed sync has the tasks %q (error %v), want \"j-1 @1\" and EIO", formatTasks(j), err)
	}
}
