package ctxtime

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleepEndsAfterDurationOrCancellation(t *testing.T) {
	for _, tt := range []struct {
		name                 string
		sleep, timeout, want time.Duration
		wantErr              error
	}{
		{"full duration", time.Second, time.Hour, time.Second, nil},
		{"zero duration", 0, time.Hour, 0, nil},
		{"negative duration", -time.Second, time.Hour, 0, nil},
		{"context ends first", time.Hour, time.Second, time.Second, context.DeadlineExceeded},
		{"context already done", time.Hour, 0, 0, context.DeadlineExceeded},
		{"zero duration and context already done", 0, 0, 0, context.DeadlineExceeded},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), tt.timeout)
				defer cancel()
				start := time.Now()
				err := Sleep(ctx, tt.sleep)
				if got := time.Since(start); got != tt.want || !errors.Is(err, tt.wantErr) {
					t.Errorf("Sleep() returned %v after %v, want %v after %v", err, got, tt.wantErr, tt.want)
				}
			})
		})
	}
}
