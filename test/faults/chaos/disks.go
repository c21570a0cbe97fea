package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file gives each process of an isolated run its own disk.

const (
	tmpfsDiskBytes = 64 << 20  // an agent's disk in a short run
	ext4DiskBytes  = 512 << 20 // each disk in a full run; the content store keeps 256 MiB free

	ext4ShutdownIoctl  = 0x8004587d // EXT4_IOC_SHUTDOWN
	ext4ShutdownNoSync = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
)

// mountDisks mounts a file system on each data directory. A full run uses one ext4 image for each
// process, so that one process's sync cannot hide another's omission. A short run gives only the
// agents a small tmpfs. The mounts disappear with the mount namespace.
func mountDisks(dir string, o options) error {
	if !o.isolated {
		return nil
	}
	// Each agent has its own mount namespace, which must see the later unmounts.
	if err := errors.Join(syscall.Mount(dir, dir, "", syscall.MS_BIND, ""), syscall.Mount("", dir, "", syscall.MS_SHARED, "")); err != nil {
		return fmt.Errorf("share the mounts under %s: %w", dir, err)
	}
	var errs []error
	for i := range agents {
		dataDir := filepath.Join(dir, fmt.Sprintf("agent%d", i+1))
		errs = append(errs, os.MkdirAll(dataDir, 0o711), writeBootID(dataDir))
		if o.isFullRun() {
			errs = append(errs, createExt4(dataDir))
		} else {
			errs = append(errs, syscall.Mount("chaos", dataDir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=711", tmpfsDiskBytes)))
		}
	}
	for i := 0; i < servers && o.isFullRun(); i++ {
		errs = append(errs, createExt4(filepath.Join(dir, fmt.Sprintf("server%d", i+1))))
	}
	return errors.Join(errs...)
}

// unmountDisks undoes mountDisks so that the working directory can be deleted.
func unmountDisks(dir string) {
	_ = syscall.Unmount(dir, syscall.MNT_DETACH) // fails harmlessly if nothing is mounted
}

func createExt4(dataDir string) error {
	image := dataDir + ".img"
	if err := errors.Join(os.MkdirAll(dataDir, 0o711), os.WriteFile(image, nil, 0o600), os.Truncate(image, ext4DiskBytes)); err != nil {
		return err
	}
	if err := runTool("mkfs.ext4", "-q", "-F", "-m", "0", image); err != nil {
		return err
	}
	if err := mountExt4(dataDir); err != nil {
		return err
	}
	return os.Remove(filepath.Join(dataDir, "lost+found"))
}

func mountExt4(dataDir string) error { return runTool("mount", "-o", "loop", dataDir+".img", dataDir) }

func runTool(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %v: %w: %s", name, args, err, out)
	}
	return nil
}

// discardUnsyncedWrites shuts down the file system of a data directory without flushing it, and
// mounts the file system again. No process may be using the directory.
func discardUnsyncedWrites(dataDir string) error {
	f, err := os.Open(dataDir)
	if err != nil {
		return err
	}
	if err := errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), ext4ShutdownIoctl, ext4ShutdownNoSync), f.Close()); err != nil {
		return fmt.Errorf("shut down %s: %w", dataDir, err)
	}
	// A killed process releases its files shortly after it disappears from the process list.
	if err := retryBriefly(func() error { return syscall.Unmount(dataDir, 0) }); err != nil {
		return fmt.Errorf("unmount %s: %w", dataDir, err)
	}
	return retryBriefly(func() error { return mountExt4(dataDir) })
}

// writeBootID sets the kernel boot ID that the agent of a data directory sees from its next start.
func writeBootID(dataDir string) error {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	return os.WriteFile(dataDir+".boot", fmt.Appendf(nil, "%x-%x-%x-%x-%x\n", id[:4], id[4:6], id[6:8], id[8:10], id[10:]), 0o644)
}

// bootIDPrefix returns a command prefix that runs a program with the boot ID from writeBootID.
func bootIDPrefix(dataDir string) []string {
	return []string{"unshare", "--mount", "--propagation", "slave", "sh", "-c", `mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"`, dataDir + ".boot"}
}

// fillDiskWith grows the file at path until the disk is full.
func fillDiskWith(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	for size, step := int64(0), int64(16<<20); size <= ext4DiskBytes; {
		switch err := unix.Fallocate(int(f.Fd()), 0, size, step); {
		case err == nil:
			size += step
		case errors.Is(err, syscall.EINTR):
		case !errors.Is(err, syscall.ENOSPC):
			return err
		case step <= int64(os.Getpagesize()):
			return nil
		default:
			step /= 4
		}
	}
	return errors.New("filling the disk never failed, want ENOSPC")
}

// removeDurably removes a file and syncs its directory, so that a later power cut cannot restore
// the file.
func removeDurably(path string) error {
	if err := os.Remove(path); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
