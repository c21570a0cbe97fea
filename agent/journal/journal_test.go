package journal

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func newAssignment(n int) *pb.Assignment {
	return &pb.Assignment{Task: &pb.Task{Id: fmt.Sprintf("j-%d.e1.r0", n), JobId: fmt.Sprintf("j-%d", n), Epoch: 1}}
}

// writeSampleJournal returns the bytes of a journal that has a few records of every kind, and the
// journal's size after each write.
func writeSampleJournal(t testing.TB) (data []byte, steps []int64) {
	t.Helper()
	dir := t.TempDir()
	j, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	for i, step := range []func() error{
		func() error { return j.RecordAssignments(5, []*pb.Assignment{newAssignment(1), newAssignment(2)}) },
		func() error { return j.RecordAssignments(6, []*pb.Assignment{newAssignment(3)}) },
		func() error { return j.RemoveTasks([]string{newAssignment(1).Task.Id}) },
		func() error { return j.RecordAssignments(9, []*pb.Assignment{newAssignment(4)}) },
	} {
		if err := step(); err != nil {
			t.Fatalf("journal write %d failed: %v", i, err)
		}
		steps = append(steps, j.size)
	}
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	if data, err = os.ReadFile(filepath.Join(dir, journalFile)); err != nil {
		t.Fatal(err)
	}
	return data, steps
}

func openJournalFromBytes(t testing.TB, data []byte) (*Journal, error) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, journalFile), data, 0o600); err != nil {
		t.Fatal(err)
	}
	return Open(dir)
}

func formatTasks(j *Journal) string {
	known, index := j.Assignments()
	var out []string
	for _, a := range known {
		out = append(out, a.GetTask().GetJobId())
	}
	return fmt.Sprintf("%s @%d", strings.Join(out, " "), index)
}

// TestJournalToleratesTornTailAtEveryByte truncates the journal at every byte. The writes that
// completed before the cut must survive, the torn tail must be dropped, and the journal must accept
// new writes.
func TestJournalToleratesTornTailAtEveryByte(t *testing.T) {
	data, steps := writeSampleJournal(t)
	want := []string{"j-1 j-2 @5", "j-1 j-2 j-3 @6", "j-2 j-3 @6", "j-2 j-3 j-4 @9"}
	for cut := range len(data) + 1 {
		j, err := openJournalFromBytes(t, data[:cut])
		if err != nil {
			t.Fatalf("opening the journal truncated to %d of %d bytes failed: %v", cut, len(data), err)
		}
		for i, reached := range steps {
			if int64(cut) == reached && formatTasks(j) != want[i] {
				t.Fatalf("the journal truncated to %d bytes has the tasks %q, want %q", cut, formatTasks(j), want[i])
			}
		}
		if err := j.RecordAssignments(20, []*pb.Assignment{newAssignment(8)}); err != nil {
			t.Fatalf("RecordAssignments() on the journal truncated to %d bytes failed: %v", cut, err)
		}
		before := formatTasks(j)
		if err := j.Close(); err != nil {
			t.Fatal(err)
		}
		again, err := Open(filepath.Dir(j.path))
		if err != nil || formatTasks(again) != before {
			t.Fatalf("reopening the journal that was truncated to %d bytes and written to returned %v and the tasks %q, want %q",
				cut, err, formatTasks(again), before)
		}
		again.Close()
	}
}

func TestJournalRejectsCorruptionBeforeTail(t *testing.T) {
	data, steps := writeSampleJournal(t)
	damaged := bytes.Clone(data)
	damaged[steps[0]/2] ^= 0x10
	_, err := openJournalFromBytes(t, damaged)
	if err == nil || !strings.Contains(err.Error(), "is corrupt") {
		t.Fatalf("opening a journal that is damaged before its tail returned %v, want \"is corrupt\"", err)
	}
}

func TestJournalIgnoresZeroFilledTail(t *testing.T) {
	data, _ := writeSampleJournal(t)
	j, err := openJournalFromBytes(t, append(bytes.Clone(data), make([]byte, 500)...))
	if err != nil || formatTasks(j) != "j-2 j-3 j-4 @9" {
		t.Fatalf("opening a journal with a zero-filled tail returned the error %v, want the tasks \"j-2 j-3 j-4 @9\"", err)
	}
	j.Close()
}

func TestJournalCompactionBoundsFileSize(t *testing.T) {
	j, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	big := newAssignment(1)
	big.JobName = strings.Repeat("x", 200<<10)
	for range 12 {
		if err := j.RecordAssignments(3, []*pb.Assignment{big}); err != nil {
			t.Fatal(err)
		}
		if err := j.RemoveTasks([]string{big.Task.Id}); err != nil {
			t.Fatal(err)
		}
	}
	if err := j.RecordAssignments(4, []*pb.Assignment{newAssignment(2)}); err != nil {
		t.Fatal(err)
	}
	if j.size > 2*minCompactionBytes {
		t.Errorf("the journal has %d bytes, want compaction to keep it at most %d", j.size, 2*minCompactionBytes)
	}
	again, err := Open(filepath.Dir(j.path))
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close()
	if formatTasks(again) != "j-2 @4" {
		t.Errorf("the compacted journal has the tasks %q, want \"j-2 @4\"", formatTasks(again))
	}
}

// FuzzJournal opens a journal file with arbitrary content. Open must either reject the file or
// return a journal that reads back correctly after another write.
func FuzzJournal(f *testing.F) {
	data, _ := writeSampleJournal(f)
	f.Add(data)
	f.Add(data[:len(data)/2])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		j, err := openJournalFromBytes(t, data)
		if err != nil {
			return
		}
		if err := j.RecordAssignments(1, []*pb.Assignment{newAssignment(7)}); err != nil {
			t.Fatal(err)
		}
		before := formatTasks(j)
		j.Close()
		again, err := Open(filepath.Dir(j.path))
		if err != nil || formatTasks(again) != before {
			t.Fatalf("reopening the journal returned the error %v, want the same tasks %q", err, before)
		}
		again.Close()
	})
}
