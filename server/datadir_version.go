package server

import (
	"time"

	"llmos/fsm"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// upgradeFile stores the server's upgradeRecord.
const upgradeFile = "upgrade.json"

// upgradeRecord records the newest state version that this server's binary supports, and since
// when. The leader raises the cluster's state version one day after the latest such time among all
// servers.
type upgradeRecord struct {
	StateVersion uint32 `json:"state_version"`
	SinceMS      int64  `json:"since_ms"`
	Run          string `json:"run"`            // run ID of the writer; detects use of the directory by another binary
	Held         bool   `json:"held,omitempty"` // the cluster must stay at its state version
}

// initUpgradeRecord writes the upgrade record for this run. The previous run's start time is kept
// unless the binary was upgraded or rolled back in between.
func (d *serverDir) initUpgradeRecord(now time.Time) error {
	var last upgradeRecord
	if _, err := datadir.ReadJSON(d.Path(upgradeFile), &last); err != nil {
		return datadir.CorruptError(d.Path(), upgradeFile, err)
	}
	d.upgrade = upgradeRecord{StateVersion: fsm.StateVersion, SinceMS: now.UnixMilli(), Run: d.RunID(), Held: last.Held}
	if last.StateVersion == fsm.StateVersion && last.Run == d.PreviousRunID() {
		d.upgrade.SinceMS = last.SinceMS
	}
	return d.WriteJSON(upgradeFile, d.upgrade)
}

// upgradeRecord returns the upgrade record of this run.
func (d *serverDir) upgradeRecord() upgradeRecord {
	d.upgradeMu.Lock()
	defer d.upgradeMu.Unlock()
	return d.upgrade
}

// setUpgradeHeld persists whether the cluster must stay at its current state version.
func (d *serverDir) setUpgradeHeld(held bool) error {
	d.upgradeMu.Lock()
	defer d.upgradeMu.Unlock()
	next := d.upgrade
	next.Held = held
	if err := d.WriteJSON(upgradeFile, next); err != nil {
		return err
	}
	d.upgrade = next
	return nil
}

// checkStateVersion returns an error if the directory's state version is too new for this binary.
// It must run before the directory is modified.
func checkStateVersion(dir string) error {
	version, program, err := datadir.ReadStateVersion(dir)
	if err != nil || version <= fsm.StateVersion {
		return err
	}
	return outdatedBinaryError(dir, version, program)
}

// raiseStateVersion records a new state version in the data directory, before the first entry that
// needs the version is applied. An older binary then fails immediately at startup instead of first
// replaying the log up to that entry.
func (d *serverDir) raiseStateVersion(version uint32) error {
	stored, _, err := datadir.ReadStateVersion(d.Path())
	if err != nil {
		return err
	}
	if version > stored {
		if err := d.SaveStateVersion(d.id, version, d.binaryVersion); err != nil {
			return err
		}
	}
	if version > fsm.StateVersion {
		return outdatedBinaryError(d.Path(), version, "")
	}
	return nil
}

// outdatedBinaryError returns the error for a directory that needs a newer binary. program is the
// oldest llmos version known to support the directory, or "" if unknown.
func outdatedBinaryError(dir string, version uint32, program string) error {
	f := fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "data directory %s has state version %d, but this llmos binary supports only versions up to %d; nothing was changed",
		dir, version, fsm.StateVersion)
	if program == "" {
		return f.Hint("use the same llmos version as the other servers")
	}
	return f.Hint("use llmos %s or later", program)
}
