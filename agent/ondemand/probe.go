package ondemand

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"
)

// Probe returns an error if this process cannot create mounts on the file system of dir. It deletes dir.
// The trial mounts are in a namespace of their own, so a process that is killed leaves none behind.
func Probe(dir string) error {
	defer os.RemoveAll(dir)
	return onDisposableThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("create a mount namespace: %w", err)
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("stop the propagation of mounts: %w", err)
		}
		return tryMounts(dir)
	})
}

// onDisposableThread calls fn on a thread that ends afterwards.
func onDisposableThread(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() != unix.Getpid() {
			done <- fn()
			return
		}
		// The main thread never ends, and /proc/self describes it. While it is locked, fn gets another thread.
		defer runtime.UnlockOSThread()
		done <- onDisposableThread(fn)
	}()
	return <-done
}

func tryMounts(dir string) error {
	for _, name := range []string{fuseName, "merged", "lower", "upper", "work"} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o700); err != nil {
			return err
		}
	}
	fuseDir := filepath.Join(dir, fuseName)
	device, err := mountFUSE(fuseDir)
	if err != nil {
		return err
	}
	device.Close()
	if err := unmount(fuseDir, unix.MNT_FORCE); err != nil {
		return err
	}
	merged := filepath.Join(dir, "merged")
	if err := mountOverlay(filepath.Join(dir, "lower"), filepath.Join(dir, "upper"), filepath.Join(dir, "work"), merged); err != nil {
		return err
	}
	return unmount(merged, 0)
}
