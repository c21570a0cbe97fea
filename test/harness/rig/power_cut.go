package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/test/harness/wait"
)

// This file simulates the effect of a power cut on a disk. It needs root and loop devices.

const (
	ext4ShutdownIoctl  = 0x8004587d // EXT4_IOC_SHUTDOWN
	ext4ShutdownNoSync = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
)

// CreateDisk mounts a new ext4 image of the given size on dir. The image is stored beside dir.
func CreateDisk(dir string, size int64) error {
	image := dir + ".img"
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return err
	}
	if err := os.WriteFile(image, nil, 0o600); err != nil {
		return err
	}
	if err := os.Truncate(image, size); err != nil {
		return err
	}
	if err := runDiskTool("mkfs.ext4", "-q", "-F", "-m", "0", image); err != nil {
		return err
	}
	if err := mountDisk(dir); err != nil {
		return err
	}
	return os.Remove(filepath.Join(dir, "lost+found"))
}

func mountDisk(dir string) error { return runDiskTool("mount", "-o", "loop", dir+".img", dir) }

func runDiskTool(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %v: %w: %s", name, args, err, out)
	}
	return nil
}

// DiscardUnsyncedWrites shuts down the file system of a disk from CreateDisk without flushing it, and
// mounts the file system again. No process may be using the directory.
func DiscardUnsyncedWrites(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err := errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), ext4ShutdownIoctl, ext4ShutdownNoSync), f.Close()); err != nil {
		return fmt.Errorf("shut down %s: %w", dir, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	// A killed process releases its files shortly after it disappears from the process list.
	if err := wait.Poll(ctx, func() error { return syscall.Unmount(dir, 0) }); err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	return wait.Poll(ctx, func() error { return mountDisk(dir) })
}
