package ondemand

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"
)

// Probe returns an error if this process cannot create and use mounts on the file system of dir. It deletes dir.
//
// The trial mounts are in a namespace of their own, so a process that is killed leaves none behind.
func Probe(dir string) error {
	if err := os.RemoveAll(dir); err != nil { // a killed agent can leave the files of a probe
		return err
	}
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
	for _, name := range []string{fuseName, "merged", "lower/save", "upper", "work"} {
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
	if err := os.WriteFile(filepath.Join(dir, "lower/save/shard"), []byte(probeData), 0o600); err != nil {
		return err
	}
	merged := filepath.Join(dir, "merged")
	if err := mountOverlay(filepath.Join(dir, "lower"), filepath.Join(dir, "upper"), filepath.Join(dir, "work"), merged); err != nil {
		return err
	}
	if err := useOverlay(merged, filepath.Join(dir, "upper")); err != nil {
		return errors.Join(fmt.Errorf("use an overlay: %w", err), unmount(merged, 0))
	}
	return unmount(merged, 0)
}

const probeData = "data"

// useOverlay does what a task does with its restored files. If the upper file system lacks a feature, the
// kernel can still mount the overlay, but read-only or without renames.
func useOverlay(merged, upper string) error {
	if err := os.Rename(filepath.Join(merged, "save"), filepath.Join(merged, "best")); err != nil {
		return err
	}
	shard := filepath.Join(merged, "best/shard")
	if err := os.Chmod(shard, 0o640); err != nil {
		return err
	}
	if !hasAttribute(filepath.Join(upper, "best/shard"), metacopyAttribute) {
		return errors.New("a change of permissions copies the file")
	}
	data, err := os.ReadFile(shard)
	if err != nil {
		return err
	}
	if string(data) != probeData {
		return errors.New("a renamed file has other data")
	}
	if err := copyUp(os.OpenFile(shard, os.O_WRONLY, 0)); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(merged, "best")); err != nil {
		return err
	}
	return os.Mkdir(filepath.Join(merged, "save"), 0o700)
}
