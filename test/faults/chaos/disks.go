package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/test/harness/rig"
)

// This file gives each process of an isolated run its own disk.

const (
	tmpfsDiskBytes = 64 << 20  // an agent's disk in a short run
	ext4DiskBytes  = 512 << 20 // each disk in a full run; the content store keeps 256 MiB free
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
			errs = append(errs, rig.CreateDisk(dataDir, ext4DiskBytes))
		} else {
			errs = append(errs, syscall.Mount("chaos", dataDir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=711", tmpfsDiskBytes)))
		}
	}
	for i := 0; i < servers && o.isFullRun(); i++ {
		errs = append(errs, rig.CreateDisk(filepath.Join(dir, fmt.Sprintf("server%d", i+1)), ext4DiskBytes))
	}
	return errors.Join(errs...)
}

// unmountDisks undoes mountDisks so that the working directory can be deleted.
func unmountDisks(dir string) {
	_ = syscall.Unmount(dir, syscall.MNT_DETACH) // fails harmlessly if nothing is mounted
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
