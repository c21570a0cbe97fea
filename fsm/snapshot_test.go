package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/snapshotframes"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// scenarioFromFile runs the commands of the script testdata/<name>.txt and returns the resulting
// state machine.
func scenarioFromFile(t *testing.T, name string) *scenario {
	t.Helper()
	src, err := os.ReadFile(filepath.Join("testdata", name+".txt"))
	if err != nil {
		t.Fatal(err)
	}
	k := newScenario(t)
	for _, block := range strings.Split(string(src), "\n\n") {
		ask, _, asked := strings.Cut(block, "\n----")
		if !asked {
			continue
		}
		for _, line := range strings.Split(ask, "\n") {
			if !strings.HasPrefix(line, "#") {
				k.runLine(line)
			}
		}
	}
	return k
}

func snapshotBytes(t *testing.T, s *state.State) []byte {
	t.Helper()
	var out bytes.Buffer
	if err := WriteSnapshot(&out, s); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// TestStateIsUnchangedAfterSnapshotAndRestore also checks that equal records produce identical
// bytes, and that idempotency keys and job name counters survive a restore.
func TestStateIsUnchangedAfterSnapshotAndRestore(t *testing.T) {
	for _, name := range []string{"seed", "submit", "gang", "lost", "node", "share", "token", "checkpoint"} {
		t.Run(name, func(t *testing.T) {
			s := scenarioFromFile(t, name).fsm.State()
			data := snapshotBytes(t, s)
			got, err := ReadSnapshot(iotest.OneByteReader(bytes.NewReader(data)))
			if err != nil {
				t.Fatal(err)
			}
			if got.Hash() != s.Hash() || got.Index() != s.Index() || got.TimeMS() != s.TimeMS() {
				t.Errorf("the state with index %d and time %d was restored with index %d and time %d, want the same index, time and hash",
					s.Index(), s.TimeMS(), got.Index(), got.TimeMS())
			}
			if err := state.CheckInvariants(got); err != nil {
				t.Error(err)
			}
			if !bytes.Equal(snapshotBytes(t, got), data) {
				t.Error("the snapshot of the restored state differs from the original snapshot, want identical bytes")
			}
		})
	}
	k := newScenario(t)
	k.runLine("submit train req=r1")
	k.runLine("stop train-1")
	k.runLine("collect jobs=9999")
	s, err := ReadSnapshot(bytes.NewReader(snapshotBytes(t, k.fsm.State())))
	if err != nil {
		t.Fatal(err)
	}
	k.fsm.Restore(s)
	if got := k.runLine("submit train req=r1") + k.runLine("submit train"); got != "ok train-1 repeated\nok train-2\n" {
		t.Errorf("a repeated and a new submit after the restore returned %q, want train-1 repeated and train-2", got)
	}
}

// TestCorruptSnapshotIsRejected truncates a snapshot at every byte and flips every bit.
// ReadSnapshot must return an error each time.
func TestCorruptSnapshotIsRejected(t *testing.T) {
	k := newScenario(t)
	for _, line := range []string{"init c-1", "node n-a cpu=4000 gpus=g0", "submit a gpus=1 req=r1", "plan a-1 1 n-a/g0"} {
		k.runLine(line)
	}
	data := snapshotBytes(t, k.fsm.State())
	if _, err := ReadSnapshot(bytes.NewReader(data)); err != nil {
		t.Fatal(err)
	}
	for n := range data {
		if _, err := ReadSnapshot(bytes.NewReader(data[:n])); err == nil {
			t.Fatalf("ReadSnapshot() of the first %d of %d bytes succeeded, want an error", n, len(data))
		}
	}
	for bit := range 8 * len(data) {
		flipped := bytes.Clone(data)
		flipped[bit/8] ^= 1 << (bit % 8)
		if _, err := ReadSnapshot(bytes.NewReader(flipped)); err == nil {
			t.Fatalf("ReadSnapshot() with bit %d of byte %d flipped succeeded, want an error", bit%8, bit/8)
		}
	}
	if _, err := ReadSnapshot(bytes.NewReader(append(bytes.Clone(data), 0))); err == nil {
		t.Error("ReadSnapshot() with an extra byte after the trailer succeeded, want an error")
	}
}

// buildSnapshot builds a snapshot with a valid checksum from arbitrary records.
func buildSnapshot(t *testing.T, header *pb.SnapshotHeader, records ...*pb.SnapshotRecord) []byte {
	t.Helper()
	out := []byte(snapshotMagic)
	frame := func(kind byte, m proto.Message) {
		payload, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		out = binary.BigEndian.AppendUint32(append(out, kind), uint32(len(payload)))
		out = append(out, payload...)
	}
	frame(snapshotframes.KindHeader, header)
	for _, r := range records {
		frame(snapshotframes.KindRecord, r)
	}
	frame(snapshotframes.KindTrailer, &pb.SnapshotTrailer{Records: uint64(len(records)), Crc32C: crc32.Checksum(out, snapshotframes.CRCTable)})
	return out
}

func TestSnapshotWithInvalidContentIsRejected(t *testing.T) {
	job := &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: &pb.Job{Id: "a-1", Spec: &pb.JobSpec{Name: "a"}}}}
	other := &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: &pb.Job{Id: "b-1", Spec: &pb.JobSpec{Name: "b"}}}}
	nobody := &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: &pb.Job{}}}
	task := &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Task{Task: &pb.Task{Id: "a-1.e1.r0", JobId: "a-1", Epoch: 1}}}
	held := &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Allocation{Allocation: &pb.Allocation{TaskId: "a-1.e1.r0"}}}
	wild := &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Allocation{Allocation: &pb.Allocation{TaskId: "a"}}}
	empty := state.New().Hash()
	v1 := &pb.SnapshotHeader{Version: 1, MinReaderVersion: 1, StateHash: empty[:]}
	for _, c := range []struct {
		name string
		data []byte
		want string
	}{
		{"foreign", []byte("PK\x03\x04 something else"), "not an llmos snapshot"},
		{"newer", buildSnapshot(t, &pb.SnapshotHeader{Version: 99, MinReaderVersion: 97}),
			fmt.Sprintf("the snapshot has format 99 and requires support for format 97, but this llmos version supports only up to %d: upgrade llmos on this host", StateVersion)},
		{"none", buildSnapshot(t, &pb.SnapshotHeader{}), "invalid snapshot format 0 with minimum reader format 0"},
		{"odd", buildSnapshot(t, &pb.SnapshotHeader{Version: 1, MinReaderVersion: 1, TimeMs: -1}), "invalid snapshot timestamp -1"},
		{"hash", buildSnapshot(t, &pb.SnapshotHeader{Version: 1, MinReaderVersion: 1, StateHash: empty[1:]}), "state hash mismatch"},
		{"lost record", buildSnapshot(t, &pb.SnapshotHeader{Version: 1, MinReaderVersion: 1, StateHash: empty[:]}, job), "state hash mismatch"},
		{"unknown", buildSnapshot(t, v1, &pb.SnapshotRecord{}), "record 0: the snapshot contains a record type that is unknown to this llmos version"},
		{"twice", buildSnapshot(t, v1, job, job), `record 1: duplicate record "a-1" in table 2`},
		{"one place", buildSnapshot(t, v1, job, other), "record 1: two jobs have the same submit index 0.0"},
		{"no key", buildSnapshot(t, v1, nobody), "record 0: a record of table 2 has no key"},
		{"order", buildSnapshot(t, v1, task), `record 0: task "a-1.e1.r0" belongs to no attempt`},
		{"no task", buildSnapshot(t, v1, held), `record 0: an allocation refers to task "a-1.e1.r0", which does not exist`},
		{"no task ID", buildSnapshot(t, v1, wild), `record 0: an allocation has the invalid task ID "a"`},
	} {
		if _, err := ReadSnapshot(bytes.NewReader(c.data)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: ReadSnapshot() = %v, want an error containing %q", c.name, err, c.want)
		}
	}
	later := buildSnapshot(t, &pb.SnapshotHeader{Version: StateVersion + 1, MinReaderVersion: 5, StateHash: empty[:]})
	if _, err := ReadSnapshot(bytes.NewReader(later)); err != nil {
		t.Errorf("ReadSnapshot() of a newer snapshot with a compatible minimum reader version = %v, want nil", err)
	}
}

func TestWriteSnapshotReturnsWriteError(t *testing.T) {
	k := scenarioFromFile(t, "gang")
	size := len(snapshotBytes(t, k.fsm.State()))
	for _, room := range []int{0, 1, size - 1} {
		if err := WriteSnapshot(&limitedWriter{room: room}, k.fsm.State()); err == nil {
			t.Errorf("WriteSnapshot() to a writer with space for %d of %d bytes succeeded, want an error", room, size)
		}
	}
}

// limitedWriter is a writer that simulates a full disk after room bytes.
type limitedWriter struct{ room int }

func (s *limitedWriter) Write(p []byte) (int, error) {
	if len(p) > s.room {
		return s.room, os.ErrClosed
	}
	s.room -= len(p)
	return len(p), nil
}
