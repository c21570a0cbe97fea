package raftrecovery

import (
	"fmt"
	"strings"

	"llmos/transport/datadir"
)

// This file detects copied data directories. Raft requires every server to retain its votes and
// acknowledged entries. A directory that was copied or restored from a backup silently violates
// that requirement. Two majorities can then form independently, and acknowledged writes can be
// lost.
//
// A copy is detected by its location (see CopyReason), and the server rejoins under a new ID. A
// directory restored in place looks the same as after a power failure, so every restarted server
// polls the other voters before voting (see Rejoin).

// DirLocation is the location of a server's data directory, as recorded in the directory.
type DirLocation struct {
	datadir.Location
	Log string `json:"log,omitempty"` // file system and inode of the Raft database; changes if restored from a copy
}

// CopyReason compares the recorded and current locations of a data directory. It returns the reason
// why the directory is a copy, or "" if the directory is the original. A reboot, new disks under
// the same file system, a new hostname or path, and an OS reinstallation do not count as copying.
func CopyReason(prev, now DirLocation) string {
	from := prev.Path
	if prev.Host != "" {
		from += " on host " + prev.Host
	}
	switch {
	case prev == (DirLocation{}):
		return "" // no location has been recorded yet
	case isDifferentHost(prev.Location, now.Location):
		return fmt.Sprintf("was copied from %s to another host", from)
	case isDifferentFile(prev.FileID, now.FileID, prev.Shared || now.Shared):
		return fmt.Sprintf("is a copy of %s", from)
	case isDifferentFile(prev.Log, now.Log, prev.Shared || now.Shared):
		return "was restored from a copy"
	}
	return ""
}

// isDifferentHost reports whether two locations are on different hosts. It prefers the hardware's
// product ID, which survives an OS reinstallation. A container has no machine ID and never counts
// as a different host, because the directory moves between hosts with the volume.
func isDifferentHost(prev, now datadir.Location) bool {
	if prev.MachineID == "" || now.MachineID == "" {
		return false
	}
	if prev.ProductID != "" && now.ProductID != "" {
		return prev.ProductID != now.ProductID
	}
	return prev.MachineID != now.MachineID
}

// isDifferentFile reports whether two file IDs refer to different files. File systems are compared
// only if they have UUIDs, because kernel-assigned IDs change on reboot. Files on network file
// systems never count as different, because inode numbers may change there too.
func isDifferentFile(prev, now string, shared bool) bool {
	if prev == "" || now == "" || shared {
		return false
	}
	if strings.HasPrefix(prev, "[") || strings.HasPrefix(now, "[") {
		return datadir.InodeFromFileID(prev) != datadir.InodeFromFileID(now)
	}
	return prev != now
}
