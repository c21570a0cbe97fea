package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/snapshotframes"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// TestRaftLogsOfOlderReleasesReplayToSameStateHashes replays the logs that the releases
// wrote. Their VerifyHash entries contain the original hashes. A server that
// computed different hashes could not join a cluster of those releases.
func TestRaftLogsOfOlderReleasesReplayToSameStateHashes(t *testing.T) {
	files, err := filepath.Glob("testdata/v*/*.log")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/v*/*.log) found no release logs (error: %v), want at least one", err)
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
				t.Fatalf("Diverged() after replaying %s = %v, want nil", file, err)
			}
			if entry.Commands[0].GetVerifyHash() != nil {
				verified++
			}
		}
		if err := state.CheckInvariants(f.State()); err != nil || verified == 0 {
			t.Errorf("replaying %s verified %d hashes and CheckInvariants() = %v, want at least one hash and nil", file, verified, err)
		}
	}
}

// TestSnapshotsOfOlderReleasesRestoreWithSameHash restores the snapshots that the releases wrote.
// ReadSnapshot compares the hash of the restored state with the hash in the snapshot, so a lost or
// changed record fails the test.
func TestSnapshotsOfOlderReleasesRestoreWithSameHash(t *testing.T) {
	files, err := filepath.Glob("testdata/v*/*.snapshot")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/v*/*.snapshot) found no release snapshots (error: %v), want at least one", err)
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		s, err := ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("ReadSnapshot(%s) failed: %v", file, err)
		}
		if err := state.CheckInvariants(s); err != nil {
			t.Errorf("CheckInvariants() on the state from %s = %v, want nil", file, err)
		}
	}
}

// TestSnapshotsStayReadableByServersAtClusterStateVersion checks that a cluster at an older state
// version writes snapshots that servers of that version can read.
func TestSnapshotsStayReadableByServersAtClusterStateVersion(t *testing.T) {
	for want := uint32(stateversion.FirstRelease); want <= StateVersion; want++ {
		line := fmt.Sprintf("init c-1 version=%d", want)
		k := newScenario(t)
		k.runLine(line)
		var snapshot bytes.Buffer
		if err := WriteSnapshot(&snapshot, k.fsm.State()); err != nil {
			t.Fatal(err)
		}
		snapshot.Next(len(snapshotMagic))
		header, err := readSnapshotHeader(&snapshotframes.Reader{R: bufio.NewReader(&snapshot)})
		if err != nil {
			t.Fatal(err)
		}
		if got := header.MinReaderVersion; got != want {
			t.Errorf("after %q, the snapshot's minimum reader version is %d, want %d", line, got, want)
		}
	}
}
