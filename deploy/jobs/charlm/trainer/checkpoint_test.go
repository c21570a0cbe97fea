package trainer

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func newCheckpoint(step int) Checkpoint {
	return Checkpoint{Step: step, Shape: "s", Loss: 1.5, Params: []float32{1, 2, float32(step)}, M: []float32{3, 4, 5}, V: []float32{6, 7, 8}}
}

func mustOpen(t *testing.T, dir string, epoch uint64) *checkpointStore {
	t.Helper()
	s, err := openCheckpointStore(dir, epoch)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func mustSave(t *testing.T, s *checkpointStore, steps ...int) {
	t.Helper()
	for _, step := range steps {
		if err := s.Save(newCheckpoint(step)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestNewestCheckpointIsLoaded(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "job", "x")
	s := mustOpen(t, dir, 4)
	if _, found, notes, err := s.LoadLatest("s"); found || notes != nil || err != nil {
		t.Fatalf("LoadLatest() in an empty directory: found = %v, notes = %v, err = %v; want no checkpoint", found, notes, err)
	}
	mustSave(t, s, 10, 20, 30, 40, 1000)
	got, found, notes, err := s.LoadLatest("s")
	want := newCheckpoint(1000)
	want.Epoch = 4
	if err != nil || !found || notes != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("LoadLatest() = %+v, %v, %v, %v; want %+v", got, found, notes, err, want)
	}
	if names, err := s.listNewestFirst(); err != nil || len(names) != checkpointsToKeep {
		t.Errorf("listNewestFirst() = %v, %v; want %d checkpoints", names, err, checkpointsToKeep)
	}
	if _, _, _, err := s.LoadLatest("other"); err == nil || !strings.Contains(err.Error(), "has model shape s, but this run has shape other") {
		t.Errorf("LoadLatest() with another shape returned %v, want a shape mismatch error", err)
	}
}

// TestCorruptCheckpointFallsBackToPrevious truncates the newest checkpoint at every length and
// flips every byte. LoadLatest must return the previous checkpoint with a warning.
func TestCorruptCheckpointFallsBackToPrevious(t *testing.T) {
	dir := t.TempDir()
	s := mustOpen(t, dir, 1)
	mustSave(t, s, 10, 20)
	path := filepath.Join(dir, s.fileNameForStep(20))
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	check := func(action string, at int, data []byte) {
		t.Helper()
		if err := os.WriteFile(path, data, 0o644); err != nil {
			t.Fatal(err)
		}
		got, found, notes, err := s.LoadLatest("s")
		if err != nil || !found || got.Step != 10 || len(notes) != 1 || !strings.HasPrefix(notes[0], "skipped checkpoint step-000000020.e1.ckpt: ") {
			t.Fatalf("file %s at byte %d: LoadLatest() = %+v, %v, %v, %v; want step 10 and one note", action, at, got, found, notes, err)
		}
	}
	for n := range content {
		check("truncated", n, content[:n])
		flipped := append([]byte(nil), content...)
		flipped[n] ^= 0x10
		check("corrupted", n, flipped)
	}
}

func TestSupersededAttemptCannotSaveCheckpoint(t *testing.T) {
	dir := t.TempDir()
	old := mustOpen(t, dir, 1)
	mustSave(t, old, 10)
	current := mustOpen(t, dir, 2)
	err := old.Save(newCheckpoint(20))
	if !errors.Is(err, errStaleEpoch) || !strings.Contains(err.Error(), "the checkpoints belong to attempt 2, but this is attempt 1") {
		t.Errorf("Save() in the older epoch returned %v, want errStaleEpoch", err)
	}
	if _, err := openCheckpointStore(dir, 1); !errors.Is(err, errStaleEpoch) {
		t.Errorf("openCheckpointStore() in the older epoch returned %v, want errStaleEpoch", err)
	}
	if got, _, _, err := current.LoadLatest("s"); err != nil || got.Step != 10 || got.Epoch != 1 {
		t.Errorf("LoadLatest() = %+v, %v; want step 10 of epoch 1", got, err)
	}
}

// TestLateCheckpointFromSupersededAttemptIsIgnored simulates a process of epoch 9 that passes the fence
// check, pauses while epoch 10 starts, and then writes a checkpoint. That file must not be loaded
// or cause the checkpoints of epoch 10 to be pruned.
func TestLateCheckpointFromSupersededAttemptIsIgnored(t *testing.T) {
	dir := t.TempDir()
	old := mustOpen(t, dir, 9)
	mustSave(t, old, 10, 20, 30)
	current := mustOpen(t, dir, 10)
	mustSave(t, current, 25)
	late := newCheckpoint(40)
	late.Epoch = 9
	data, err := encodeCheckpoint(late)
	if err != nil {
		t.Fatal(err)
	}
	if err := writeFile(filepath.Join(dir, old.fileNameForStep(40)), data); err != nil {
		t.Fatal(err)
	}
	mustSave(t, current, 30)
	names, err := current.listNewestFirst()
	if err != nil || len(names) != checkpointsToKeep || names[0] != current.fileNameForStep(30) || names[1] != current.fileNameForStep(25) {
		t.Errorf("listNewestFirst() = %v, %v; want steps 30 and 25 of epoch 10 first", names, err)
	}
	got, found, _, err := mustOpen(t, dir, 11).LoadLatest("s")
	if err != nil || !found || got.Step != 30 || got.Epoch != 10 {
		t.Errorf("LoadLatest() = %+v, %v, %v; want step 30 of epoch 10", got, found, err)
	}
}

func TestSupersededAttemptCannotWriteResult(t *testing.T) {
	dir := t.TempDir()
	old := mustOpen(t, dir, 1)
	if err := old.WriteResult("result.json", []byte("1")); err != nil {
		t.Fatal(err)
	}
	current := mustOpen(t, dir, 2)
	if err := current.WriteResult("result.json", []byte("2")); err != nil {
		t.Fatal(err)
	}
	if err := old.WriteResult("result.json", []byte("1")); !errors.Is(err, errStaleEpoch) {
		t.Errorf("WriteResult() in the older epoch returned %v, want errStaleEpoch", err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "result.json")); err != nil || string(got) != "2" {
		t.Errorf("result.json = %q, %v; want the result of epoch 2", got, err)
	}
}

func FuzzDecode(f *testing.F) {
	good, err := encodeCheckpoint(newCheckpoint(3))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add([]byte(checkpointMagic))
	f.Fuzz(func(t *testing.T, data []byte) {
		st, err := decodeCheckpoint(data)
		if err == nil && (len(st.Params) != len(st.M) || st.Step < 0) {
			t.Fatalf("decodeCheckpoint() accepted the invalid checkpoint %+v", st)
		}
	})
}
