package nodestatus

import (
	"log/slog"
	"path/filepath"

	"llmos/agent/exec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// ClaimDataDir verifies that the data directory does not belong to another host, and then records
// and returns its current location.
func ClaimDataDir(d *datadir.Dir, tasks string, log *slog.Logger) (DataDirLocation, error) {
	var prev DataDirLocation
	if _, err := datadir.ReadJSON(d.Path(locationFile), &prev); err != nil {
		log.Warn("failed to read which host last used the data directory", "error", err)
	}
	now := datadir.CurrentLocation(d.Path())
	if prev == now {
		return now, nil
	}
	var seen dataDirEvidence
	if prev.BootID == now.BootID {
		seen.OriginalInUse = prev.Path != now.Path && prev.FileID != now.FileID && datadir.FileID(prev.Path) == prev.FileID && datadir.IsLocked(prev.Path)
	} else if prev.BootID != "" {
		seen.HeldElsewhere = exec.IsClaimedByOtherHost(tasks)
	}
	if err := checkDataDirOwner(prev, now, seen); err != nil {
		return now, err
	}
	// An error such as a full disk must not prevent the agent from supervising its tasks.
	if err := d.WriteJSON(locationFile, now); err != nil {
		log.Warn("failed to record this host in the data directory", "error", err)
	}
	return now, nil
}

// ExplainDataDirConflict replaces a lock conflict on dir with an error that names the other host,
// if another host uses the directory. It returns other errors unchanged.
func ExplainDataDirConflict(dir string, err error) error {
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		return err
	}
	var prev DataDirLocation
	found, readErr := datadir.ReadJSON(filepath.Join(dir, locationFile), &prev)
	if now := datadir.CurrentLocation(dir); found && readErr == nil && prev.BootID != now.BootID {
		return foreignDataDirError(prev, now)
	}
	return err
}
