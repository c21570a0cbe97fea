package wait

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
)

// recorder records a failure instead of ending the test.
type recorder struct{ failure string }

func (r *recorder) Helper() {}

func (r *recorder) Fatalf(format string, args ...any) { r.failure = fmt.Sprintf(format, args...) }

func TestWaitsReportWhatTheyExpected(t *testing.T) {
	sequence := func(values ...int) chan int {
		ch := make(chan int, len(values))
		for _, v := range values {
			ch <- v
		}
		return ch
	}
	isTwo := func(v int) bool { return v == 2 }
	for _, tt := range []struct {
		name string
		run  func(TB)
		want string
	}{
		{"condition becomes true", func(t TB) {
			polls := 0
			For(t, "the third poll", func() bool { polls++; return polls == 3 })
		}, ""},
		{"condition stays false", func(t TB) {
			For(t, "a leader", func() bool { return false })
		}, "timed out after 2m0s waiting for a leader"},
		{"error persists", func(t TB) {
			NoError(t, func() error { return errors.New("got 1 node, want 2") })
		}, "got 1 node, want 2 (stopped waiting: context deadline exceeded)"},
		{"permanent error", func(t TB) {
			NoError(t, func() error { return Permanent(errors.New("the job failed")) })
		}, "the job failed"},
		{"value arrives", func(t TB) {
			if got := Receive(t, "two", sequence(1, 2, 3), isTwo); got != 2 {
				t.Fatalf("Receive returned %d, want 2", got)
			}
		}, ""},
		{"value never arrives", func(t TB) {
			Receive(t, "two", sequence(1), isTwo)
		}, "timed out after 2m0s waiting for two; last value: 1"},
		{"channel closes", func(t TB) {
			ch := sequence(1)
			close(ch)
			Receive(t, "two", ch, isTwo)
		}, "the channel closed while waiting for two; last value: 1"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var r recorder
				tt.run(&r)
				if r.failure != tt.want {
					t.Errorf("the wait failed with %q, want %q", r.failure, tt.want)
				}
			})
		})
	}
}
