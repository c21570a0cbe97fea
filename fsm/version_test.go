package fsm

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// TestRaftLogsOfOlderReleasesReplayToSameStateHashes replays logs written by the releases with state versions 1
// to 7. Their VerifyHash entries contain the original hashes. A server that computed different
// hashes could not join a cluster of those releases.
func TestRaftLogsOfOlderReleasesReplayToSameStateHashes(t *testing.T) {
	files, err := filepath.Glob("testdata/v*/*.log")
	if err != nil || len(files) == 0 {
		t.Fatalf("no logs: %v", err)
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		f, verified := New(), 0
		for index := uint64(1); len(data) > 0; index++ {
			size := binary.BigEndian.Uint32(data)
			entry := &pb.Entry{}
			if err := proto.Unmarshal(data[4:4+size], entry); err != nil {
				t.Fatal(err)
			}
			data = data[4+size:]
			f.Apply(index, entry)
			if err := f.Diverged(); err != nil {
				t.Fatalf("%s: %v", file, err)
			}
			if entry.Commands[0].GetVerifyHash() != nil {
				verified++
			}
		}
		if err := state.CheckInvariants(f.State()); err != nil || verified == 0 {
			t.Errorf("%s: %d hashes were verified; %v", file, verified, err)
		}
	}
}

// TestSnapshotsOfOlderReleasesRestoreWithSameHash restores the snapshots that the releases wrote.
// ReadSnapshot compares the hash of the restored state with the hash in the snapshot, so a lost or
// changed record fails the test.
func TestSnapshotsOfOlderReleasesRestoreWithSameHash(t *testing.T) {
	files, err := filepath.Glob("testdata/v*/*.snapshot")
	if err != nil || len(files) == 0 {
		t.Fatalf("no snapshots: %v", err)
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		s, err := ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if err := state.CheckInvariants(s); err != nil {
			t.Errorf("%s: %v", file, err)
		}
	}
}

// TestVersion1SnapshotsRestoreAndUpgrade restores snapshots in format 1 and applies more commands.
// The state machine must behave as version 1 until a leader raises the version, and as version 2
// afterwards.
func TestVersion1SnapshotsRestoreAndUpgrade(t *testing.T) {
	for _, name := range []string{"gang", "lost"} {
		data, err := os.ReadFile(filepath.Join("testdata/v1", name+".snapshot"))
		if err != nil {
			t.Fatal(err)
		}
		s, err := ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatal(err)
		}
		if err := state.CheckInvariants(s); err != nil {
			t.Error(err)
		}
		k := newTalk(t)
		k.fsm.Restore(s)
		k.index, k.timeMS = s.Index(), s.TimeMS()
		k.line("submit old")
		if j := k.fsm.State().FindJob("old"); j == nil || j.ReadyMs != 0 {
			t.Errorf("%s: under version 1 there is %v", name, j)
		}
		if got := k.line("init c-1 version=1") + k.line("init c-1 version=2"); got != "ok c-1\nok c-1\n" {
			t.Error(got)
		}
		k.line("submit new")
		if j := k.fsm.State().FindJob("new"); j.GetReadyMs() != s.TimeMS() || k.fsm.State().Cluster().StateVersion != 2 {
			t.Errorf("%s: under version 2 there is %v", name, j)
		}
		if k.line("init c-1 version=1"); k.fsm.State().Cluster().StateVersion != 2 {
			t.Error("the version went back")
		}
	}
}

// TestOnlyNewTasksGetDiskAllocationAfterUpgradeToVersion3 restores a snapshot that predates disk accounting. Tasks
// that were already running have no disk allocation. New tasks get one after their node reports its
// disk capacity.
func TestOnlyNewTasksGetDiskAllocationAfterUpgradeToVersion3(t *testing.T) {
	data, err := os.ReadFile("testdata/v3/gang.snapshot")
	if err != nil {
		t.Fatal(err)
	}
	s, err := ReadSnapshot(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	k := newTalk(t)
	k.fsm.Restore(s)
	k.index, k.timeMS = s.Index(), s.TimeMS()
	got := k.line("node n-new disk=100G") + k.line("account n-new") + k.line("init c-1 version=4") + k.line("node n-new disk=100G") +
		k.line("submit held disk=30G") + k.line("plan held-1 1 n-new") + k.line("account n-new")
	if want := "ok\navailable=true cpu=0/4000 mem=0/64000000000 ports=[]\nok c-1\nok\nok held-1\nok\n  held-1 placed\n" +
		"available=true cpu=0/4000 mem=0/64000000000 ports=[] disk=30000000000/100000000000\n"; got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

// TestSnapshotsStayReadableByServersAtClusterStateVersion checks that a cluster at an older state version writes
// snapshots that servers of that version can read.
func TestSnapshotsStayReadableByServersAtClusterStateVersion(t *testing.T) {
	for line, want := range map[string]uint32{"init c-1 version=2": 2, "init c-1 version=3": 3, "init c-1 version=4": 4, "init c-1 version=5": 5, "init c-1 version=6": 6, "init c-1 version=7": 7, "init c-1": StateVersion} {
		k := newTalk(t)
		k.line(line)
		if got := minReaderVersion(k.fsm.State()); got != want {
			t.Errorf("%s: a reader of format %d is asked for, want %d", line, got, want)
		}
	}
}
