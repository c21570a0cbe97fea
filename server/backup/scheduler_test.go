package backup

import (
	"errors"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"llmos/fsm/state"
)

func TestFailedBackupIsNotRetriedImmediately(t *testing.T) {
	s := newTestContents(t).State
	synctest.Test(t, func(t *testing.T) {
		ctx, attempts := t.Context(), make(chan struct{})
		k := NewScheduler(t.TempDir(), func(*state.State) (Contents, error) {
			select {
			case attempts <- struct{}{}:
			case <-ctx.Done():
			}
			return Contents{}, errors.New("disk full")
		}, slog.New(slog.DiscardHandler))
		old := periodicPrefix + time.Now().Add(-2*periodicInterval).UTC().Format(timeLayout)
		if err := os.WriteFile(k.backupPath(old), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		go k.Run(ctx, func() *state.State { return s })

		<-attempts
		synctest.Wait()
		select {
		case <-attempts:
			t.Fatal("Run() retried the failed backup immediately, want a delay")
		default:
		}
		<-attempts // Run retries when the fake clock advances.
	})
}
