package nodestatus

import (
	"cmp"
	"fmt"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// This file decides whether an agent may use a data directory that another host has used. A copied
// or shared directory would give two hosts the same node identity. The servers separately detect
// two agents that run with one identity at the same time.

// DataDirLocation identifies the host and path of a data directory.
type DataDirLocation = datadir.Location

// dataDirEvidence holds signs that a data directory is in use elsewhere.
type dataDirEvidence struct {
	// A process with a different boot ID holds a task in the directory, so another host is alive.
	HeldElsewhere bool
	OriginalInUse bool // the directory is a copy, and an agent on this host is using the original
}

// checkDataDirOwner returns an error if the agent must not use the data directory. prev is the
// recorded location, which is zero on the first start.
func checkDataDirOwner(prev, now DataDirLocation, seen dataDirEvidence) error {
	switch {
	case prev == (DataDirLocation{}):
		return nil
	case seen.OriginalInUse:
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s on host %s is a copy of %s, which another agent on the same host is using", now.Path, now.Host, prev.Path).
			At("data-dir", 0).Hint("start this agent with an empty --data-dir and a new token; to create a token, run: llmos token create --role agent")
	case seen.HeldElsewhere || isDifferentHost(prev, now):
		return foreignDataDirError(prev, now)
	}
	return nil
}

// foreignDataDirError returns the error for a data directory that belongs to another host.
func foreignDataDirError(prev, now DataDirLocation) error {
	first, second := cmp.Or(prev.Host, "unnamed"), cmp.Or(now.Host, "unnamed")
	if first == second {
		second += " (a different host with the same name)"
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s belongs to host %s, but this host is %s", now.Path, first, second).
		At("data-dir", 0).Hint("give each host its own --data-dir on a local disk; if the directory has moved here permanently and the agent on %s has stopped, delete %s", first, fmt.Sprintf("%s/%s", now.Path, locationFile))
}

// locationFile is the file in which a data directory records its location.
const locationFile = datadir.LocationFile

// isDifferentHost reports whether two locations are on different hosts. A matching boot ID or
// product ID outweighs other differences, because a recreated container keeps the boot ID and a
// reinstalled host keeps the product ID. A matching machine ID usually indicates the same
// installation on new hardware.
func isDifferentHost(prev, now DataDirLocation) bool {
	same := func(a, b string) bool { return a != "" && a == b }
	differ := func(a, b string) bool { return a != "" && b != "" && a != b }
	switch {
	case same(prev.BootID, now.BootID), same(prev.ProductID, now.ProductID):
		return false
	case differ(prev.MachineID, now.MachineID):
		return true
	}
	// Hosts installed from one image share a machine ID. A different hostname indicates another
	// host only if the directory is on a shared file system. Otherwise the host was probably
	// renamed or got a new mainboard, and the servers detect a duplicate if both are alive.
	return now.Shared && differ(prev.Host, now.Host)
}
