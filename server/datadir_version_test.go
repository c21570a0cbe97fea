package server

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// TestAutoUpgradeTimerResetsAfterOtherBinaryRan checks that the one-day wait before an automatic
// upgrade survives a restart, but starts over if another llmos binary opened the data directory.
func TestAutoUpgradeTimerResetsAfterOtherBinaryRan(t *testing.T) {
	cfg, start := bootstrapDataDir(t), time.UnixMilli(1_000_000)
	run := func(now time.Time) upgradeRecord {
		h, err := openDataDir(context.Background(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close()
		if err := h.initUpgradeRecord(now); err != nil {
			t.Fatal(err)
		}
		return h.upgradeRecord()
	}
	if got := run(start); got.SinceMS != start.UnixMilli() || got.StateVersion != fsm.StateVersion {
		t.Errorf("upgradeRecord() after the first start = %+v, want the start time and the current state version", got)
	}
	if got := run(start.Add(time.Hour)); got.SinceMS != start.UnixMilli() {
		t.Errorf("upgradeRecord() after a restart = %+v, want SinceMS unchanged from the first start", got)
	}
	other, err := datadir.Open(cfg.DataDir, 0o700) // Every llmos release opens the directory this way.
	if err != nil {
		t.Fatal(err)
	}
	other.Close()
	if got := run(start.Add(2 * time.Hour)); got.SinceMS != start.Add(2*time.Hour).UnixMilli() {
		t.Errorf("upgradeRecord() after another binary ran = %+v, want SinceMS reset to the latest start", got)
	}
}

// TestDataDirOfNewerReleaseIsRejectedUnmodified checks that the server rejects the directory before
// it writes any file, including the lock file.
func TestDataDirOfNewerReleaseIsRejectedUnmodified(t *testing.T) {
	cfg := bootstrapDataDir(t)
	h, err := openDataDir(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := h.raiseStateVersion(fsm.StateVersion); err != nil {
		t.Fatal(err)
	}
	h.Close()
	if h, err = openDataDir(context.Background(), cfg); err != nil {
		t.Fatalf("openDataDir() at the binary's own state version failed: %v", err)
	}
	h.binaryVersion = "1.5"
	err = h.raiseStateVersion(99)
	if h.Close(); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_OUTDATED {
		t.Fatalf("raiseStateVersion(99) returned %v, want an OUTDATED error", err)
	}
	lock := filepath.Join(cfg.DataDir, "lock")
	if err := os.WriteFile(lock, []byte("as it was"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = openDataDir(context.Background(), cfg)
	want := fmt.Sprintf("data directory %s has state version 99, but this llmos binary supports only versions up to %d; nothing was changed (hint: use llmos 1.5 or later)", cfg.DataDir, fsm.StateVersion)
	if err == nil || err.Error() != want {
		t.Errorf("openDataDir() returned %v, want %s", err, want)
	}
	if b, _ := os.ReadFile(lock); string(b) != "as it was" {
		t.Error("openDataDir() modified the lock file of a rejected directory, want it unchanged")
	}
}

// TestOldReleaseShowsUpgradeHintForUpgradedDataDir checks the role field of the directory's
// identity file. An older release prints that field in its error, so the field tells the user what
// to do.
func TestOldReleaseShowsUpgradeHintForUpgradedDataDir(t *testing.T) {
	cfg := bootstrapDataDir(t)
	h, err := openDataDir(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	if err := h.raiseStateVersion(fsm.StateVersion); err != nil {
		t.Fatal(err)
	}
	var read struct{ Role string }
	if _, err := datadir.ReadJSON(h.Path(datadir.IdentityFile), &read); err != nil || !strings.Contains(read.Role, "upgrade this program") {
		t.Errorf("role in the identity file = %q, %v, want it to contain \"upgrade this program\"", read.Role, err)
	}
}
