package exec

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestTaskExitRecordsAreSyncedOnceOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		settled := make(chan string, 4)
		l := &deferredSyncer{syncExit: func(dir string) { settled <- dir }}
		start := time.Now()
		l.add("first")
		l.add("second")
		if got := []string{<-settled, <-settled}; !slices.Equal(got, []string{"first", "second"}) || time.Since(start) != shortTaskDuration {
			t.Errorf("the exit records %v were synced after %v, want [first second] after %v", got, time.Since(start), shortTaskDuration)
		}
		l.add("last")
		l.flush()
		l.flush()
		if len(settled) != 1 || <-settled != "last" {
			t.Error("flush() did not sync exactly the last task's exit record")
		}
	})
}
