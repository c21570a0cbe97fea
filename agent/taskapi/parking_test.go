package taskapi

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"llmos/agent/exec"
)

const testJoinTimeout = 30 * time.Second

// TestPeerLossFailsTaskUnlessServerEndsAttempt checks that a program that reports lost peers counts
// as stopped if the servers end its attempt, and as failed otherwise.
func TestPeerLossFailsTaskUnlessServerEndsAttempt(t *testing.T) {
	for recalled, want := range map[bool]exec.Exit{
		true:  {State: exec.Stopped, Reason: "the task's process keeps running and will join the job's next attempt"},
		false: {State: exec.Failed, Code: 1, Reason: "lost the connection to the other ranks: reset"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, resp := new(ParkingRegistry).Register("a", t.TempDir(), testJoinTimeout), make(chan error)
			go func() { _, err := s.WaitForNextAttempt(context.Background(), "a", "reset"); resp <- err }()
			synctest.Wait()
			if recalled {
				s.NotifyAttemptEnded()
			}
			if got := <-s.ParkRequests(); got != want || !s.HasWatcher() {
				t.Errorf("with recalled = %v, the park request is %+v, want %+v and a watcher", recalled, got, want)
			}
			s.RejectParking()
			if err := <-resp; !errors.Is(err, errParkingRejected) {
				t.Errorf("the request of a process that is not kept returned %v, want errParkingRejected", err)
			}
		})
	}
}

// TestReusedProcessGetsNextAttemptsEnvironment checks that a process that is kept for the job's
// next attempt receives that attempt's environment once the shim has switched to the new task. The
// attempt times out unless the process then joins it.
func TestReusedProcessGetsNextAttemptsEnvironment(t *testing.T) {
	for _, joins := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			recordDir := t.TempDir()
			s, old := new(ParkingRegistry).Register("b", recordDir, testJoinTimeout), exec.Status{Identity: &exec.TaskIdentity{StartedMS: 1}, Progress: &exec.Progress{Step: 9}}
			if _, ok := s.TranslateStatus(old, true); ok {
				t.Error("TranslateStatus() accepted processes that are not waiting for the next attempt, want false")
			}
			if err := s.WriteNextAttemptEnv([]string{"RANK=2", "X=a=b"}); err != nil {
				t.Fatal(err)
			}
			told := make(chan map[string]string, 1)
			go func() { variables, _ := s.WaitForNextAttempt(t.Context(), "a", ""); told <- variables }()
			seen, ok := s.TranslateStatus(old, true)
			if synctest.Wait(); !ok || !seen.Ready || seen.Identity != nil || seen.Progress != nil || len(told) > 0 {
				t.Errorf("the status before the gang starts is %+v with %d environments sent, want a ready task and none sent",
					seen, len(told))
			}
			s.TranslateStatus(exec.Status{RecordDir: recordDir, Identity: &exec.TaskIdentity{StartedMS: 2}}, true)
			if got := <-told; got["RANK"] != "2" || got["X"] != "a=b" {
				t.Errorf("the reused process received the environment %v, want RANK=2 and X=a=b", got)
			}
			if joins {
				go func() { _ = s.WaitForAttemptEnd(t.Context(), "b") }()
			}
			select {
			case <-s.JoinTimedOut():
				if joins {
					t.Error("JoinTimedOut() fired for a process that joined, want no timeout")
				}
			case <-time.After(testJoinTimeout + time.Second):
				if !joins {
					t.Error("JoinTimedOut() did not fire for a process that never joined, want a timeout")
				}
			}
		})
	}
}
