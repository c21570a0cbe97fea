package raftlock

import (
	"os"
	"testing"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"
)

func TestLockIsHeldUntilLastTestEnds(t *testing.T) {
	path := t.TempDir()
	lock = flock.New(path, flock.SetFlag(os.O_RDONLY))
	checkLocked := func(t *testing.T, want bool) {
		t.Helper()
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if got := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil; got != want {
			t.Errorf("the directory is locked: %t, want %t", got, want)
		}
	}
	t.Run("outer", func(t *testing.T) {
		Acquire(t)
		t.Run("nested", func(t *testing.T) { Acquire(t) })
		checkLocked(t, true)
	})
	checkLocked(t, false)
}
