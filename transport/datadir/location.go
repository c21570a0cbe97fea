//go:build linux

package datadir

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file identifies the host and path of a data directory. A member stores this location in the
// directory to detect that the directory was copied or moved, because a node must be one host and a
// server must be one process. The agent and the server each decide how to handle a changed
// location.

// LocationFile is the file in which a data directory stores its Location.
const LocationFile = "place.json"

// Location identifies a data directory on a host. Unknown fields are empty.
type Location struct {
	Host      string `json:"host"`                 // host name, which may change
	MachineID string `json:"machine_id,omitempty"` // ID of the OS installation
	ProductID string `json:"product_id,omitempty"` // UUID of the hardware or virtual machine
	BootID    string `json:"boot_id,omitempty"`    // changes at every boot
	Path      string `json:"path"`                 // path of the data directory
	FileID    string `json:"folder,omitempty"`     // file system and inode; differs for a copy
	// True on a network file system that other hosts may mount.
	Shared bool `json:"shared,omitempty"`
}

// CurrentLocation returns the Location of dir on this host.
func CurrentLocation(dir string) Location {
	p := Location{BootID: readLowercaseID("/proc/sys/kernel/random/boot_id"), Path: dir, FileID: FileID(dir), Shared: isOnNetworkFilesystem(dir), ProductID: readLowercaseID("/sys/class/dmi/id/product_uuid")}
	p.Host, _ = os.Hostname()
	// A container's machine ID comes from the image or changes at every start.
	if !isInContainer() {
		p.MachineID = readLowercaseID("/etc/machine-id")
	}
	if p.MachineID == "uninitialized" {
		p.MachineID = ""
	}
	if isPlaceholderUUID(p.ProductID) {
		p.ProductID = ""
	}
	return p
}

func readLowercaseID(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	return strings.ToLower(strings.TrimSpace(string(data)))
}

// isPlaceholderUUID reports whether product is a default UUID that vendors ship on many boards.
func isPlaceholderUUID(product string) bool {
	return strings.Trim(product, "0-") == "" || strings.Trim(product, "f-") == "" || product == "03000200-0400-0500-0006-000700080009"
}

// isInContainer reports whether this process runs in a container.
func isInContainer() bool {
	for _, marker := range []string{"/.dockerenv", "/run/.containerenv", "/run/systemd/container"} {
		if _, err := os.Stat(marker); err == nil {
			return true
		}
	}
	return os.Getenv("container") != "" || os.Getenv("KUBERNETES_SERVICE_HOST") != ""
}

// fsUUID mirrors the kernel's struct fsuuid2, which the ioctlGetFSUUID request fills in (Linux 6.9
// and later).
type fsUUID struct {
	length uint8
	uuid   [16]byte
}

const ioctlGetFSUUID = 0x80111500

// FileID identifies a file or directory by file system ID and inode number. It returns "" if the
// file cannot be opened. Device numbers are not used because they can change on reboot.
func FileID(dir string) string {
	f, err := os.Open(dir)
	if err != nil {
		return ""
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return ""
	}
	inode := info.Sys().(*syscall.Stat_t).Ino
	var u fsUUID
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), ioctlGetFSUUID, uintptr(unsafe.Pointer(&u))); errno == 0 {
		return fmt.Sprintf("%x:%d", u.uuid, inode)
	}
	var s unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &s); err != nil {
		return ""
	}
	return fmt.Sprintf("%x:%d", s.Fsid.Val, inode)
}

// networkFilesystems holds the statfs magic numbers of file systems that several hosts can share.
var networkFilesystems = map[uint32]bool{unix.NFS_SUPER_MAGIC: true, unix.SMB_SUPER_MAGIC: true, unix.SMB2_SUPER_MAGIC: true, unix.CIFS_SUPER_MAGIC: true,
	unix.CEPH_SUPER_MAGIC: true, unix.FUSE_SUPER_MAGIC: true, unix.V9FS_MAGIC: true, 0x0bd00bd0: true /* Lustre */, 0x47504653: true /* GPFS */, 0x19830326: true /* BeeGFS */}

func isOnNetworkFilesystem(dir string) bool {
	var s unix.Statfs_t
	return unix.Statfs(dir, &s) == nil && networkFilesystems[uint32(s.Type)]
}

// InodeFromFileID returns the inode part of a FileID result. The inode number survives a reboot,
// whereas the file system part may change.
func InodeFromFileID(fileID string) string {
	_, inode, _ := strings.Cut(fileID, ":")
	return inode
}
