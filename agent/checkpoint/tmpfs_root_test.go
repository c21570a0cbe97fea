package checkpoint

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// TestOrphanedTmpfsDirIsRemovedOnlyIfDataDirIsGone checks that a stopped agent's tmpfs directory is
// deleted only when that agent's data directory has definitely been deleted.
func TestOrphanedTmpfsDirIsRemovedOnlyIfDataDirIsGone(t *testing.T) {
	for _, c := range []struct {
		name, mounts string
		idle         time.Duration
		stays        bool
	}{
		{"its data folder is gone", mountNamespaceID(), 0, false},
		{"it runs in another container", "mnt:[1]", 0, true},
		{"it ran in another container long ago", "mnt:[1]", 2 * foreignRootExpiry, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			tmpfsDir := t.TempDir()
			dir := filepath.Join(tmpfsDir, tmpfsRootPrefix+"1")
			err := errors.Join(os.Mkdir(dir, 0o700), os.Symlink(filepath.Join(tmpfsDir, "nowhere"), filepath.Join(dir, ownerLink)),
				os.Symlink(c.mounts, filepath.Join(dir, mountNamespaceLink)))
			at := unix.NsecToTimeval(time.Now().Add(-c.idle).UnixNano())
			for _, name := range []string{ownerLink, mountNamespaceLink, "."} {
				err = errors.Join(err, unix.Lutimes(filepath.Join(dir, name), []unix.Timeval{at, at}))
			}
			if err != nil {
				t.Fatal(err)
			}
			removeOrphanedRoots(tmpfsDir)
			if _, err := os.Stat(dir); (err == nil) != c.stays {
				t.Errorf("Stat() of the tmpfs directory returned %v, want the directory kept: %t", err, c.stays)
			}
		})
	}
}

// TestNextAgentKeepsTaskDirWhileLockIsInherited checks an agent that starts while a forked child of
// the previous agent still has the lock. A running task must keep its directory.
func TestNextAgentKeepsTaskDirWhileLockIsInherited(t *testing.T) {
	tmpfsDir, err := os.MkdirTemp(defaultTmpfsDir, "llmos-test-")
	if err != nil {
		t.Skip(err)
	}
	defer os.RemoveAll(tmpfsDir)
	dataDir := t.TempDir()
	rootLink := filepath.Join(dataDir, "root")
	taskLink := filepath.Join(dataDir, "task")
	synctest.Test(t, func(t *testing.T) {
		previous := OpenMemoryTier(rootLink, tmpfsDir)
		want, err := previous.CreateTaskDir("train-1", taskLink)
		if err != nil {
			t.Fatal(err)
		}
		inherited, err := unix.FcntlInt(previous.root.lock.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		previous.Close()

		opened := make(chan *MemoryTier, 1)
		go func() { opened <- OpenMemoryTier(rootLink, tmpfsDir) }()
		synctest.Wait()
		if err := unix.Close(inherited); err != nil {
			t.Fatal(err)
		}
		next := <-opened
		defer next.Close()
		if got := next.ResolveTaskDir(taskLink); got != want {
			t.Errorf("ResolveTaskDir() = %q, want %q", got, want)
		}
	})
}
