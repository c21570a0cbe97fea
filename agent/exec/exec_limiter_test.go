package exec

import (
	"testing"
	"testing/synctest"
)

func TestBlockedExecSessionDoesNotKeepTaskAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l execLimiter
		l.tryAcquire()
		defer l.release()
		l.closeAndWait()
		if l.isIdle() {
			t.Error("isIdle() = true with a blocked session, so the shim would be reused")
		}
	})
}
