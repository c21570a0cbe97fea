package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// toUnframedJournal returns the journal that a release without frames would have written.
func toUnframedJournal(data []byte) (out []byte) {
	for len(data) > 0 {
		n, record, _ := parseRecord(data)
		if _, isHeader := parseFrameHeader(record); !isHeader {
			out = append(out, data[:n]...)
		}
		data = data[n:]
	}
	return out
}

func TestJournalRejectsEveryBitFlip(t *testing.T) {
	framed, _ := writeSampleJournal(t)
	for _, data := range [][]byte{framed, toUnframedJournal(framed)} {
		for bit := range 8 * len(data) {
			damaged := bytes.Clone(data)
			damaged[bit/8] ^= 1 << (bit % 8)
			if _, err := (&Journal{tasks: map[string]*pb.Assignment{}}).replay(damaged); err == nil {
				t.Errorf("replay() accepted a flip of bit %d in byte %d of %d, want an error", bit%8, bit/8, len(data))
			}
		}
	}
}

// largeJournal returns a journal whose writes span several sectors. The writes after synced, a
// removal and two assignments, are the writes that a power loss can tear.
func largeJournal(t *testing.T) (data []byte, synced int) {
	j, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	large := func(n int) []*pb.Assignment {
		a := newAssignment(n)
		a.JobName = strings.Repeat("x", 1100)
		return []*pb.Assignment{a}
	}
	err = errors.Join(j.RecordAssignments(5, large(1)), j.RecordAssignments(6, large(2)))
	synced = int(j.size)
	err = errors.Join(err, j.RemoveTasks([]string{strings.Repeat("y", 600)}), j.RecordAssignments(7, append(large(3), large(4)...)), j.Close())
	data, readErr := os.ReadFile(j.path)
	if err != nil || readErr != nil {
		t.Fatalf("writing and reading the journal returned the errors %v and %v", err, readErr)
	}
	return data, synced
}

func TestUnwrittenSectorsCountAsTornWrite(t *testing.T) {
	data, synced := largeJournal(t)
	first := synced / sectorBytes
	sectors := (len(data)-1)/sectorBytes - first + 1
	for lost := 1; lost < 1<<sectors; lost++ {
		torn := bytes.Clone(data)
		for i := range sectors {
			if start := (first + i) * sectorBytes; lost>>i&1 != 0 {
				clear(torn[max(start, synced):min(start+sectorBytes, len(torn))])
			}
		}
		j := &Journal{tasks: map[string]*pb.Assignment{}}
		if _, err := j.replay(torn); err != nil || formatTasks(j) != "j-1 j-2 @6" {
			t.Errorf("replay() with the lost sectors %b returned the tasks %q, %v; want \"j-1 j-2 @6\"", lost, formatTasks(j), err)
		}
	}
}

func TestJournalRejectsZerosInSyncedData(t *testing.T) {
	data, synced := largeJournal(t)
	for start := 0; start < synced; start += sectorBytes {
		damaged := bytes.Clone(data)
		clear(damaged[start : start+sectorBytes])
		if _, err := openJournalFromBytes(t, damaged); err == nil {
			t.Errorf("the journal opened with zeros at the synced byte %d, want an error", start)
		}
	}
}

func TestJournalRejectedAsCorruptIsNotModified(t *testing.T) {
	data, _ := writeSampleJournal(t)
	data, path := data[:len(data)-3], filepath.Join(t.TempDir(), journalFile)
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := OpenChecked(filepath.Dir(path), func([]*pb.Assignment) error { return errors.New("a task is running") })
	if after, _ := os.ReadFile(path); err == nil || !bytes.Equal(after, data) {
		t.Errorf("opening a corrupt journal returned %v and left %d of %d bytes, want an error and an unchanged file",
			err, len(after), len(data))
	}
}

// A release without frames accepts only the three kinds of records, and reads a uvarint at the start
// of an index record.
func TestJournalFormatIsCompatibleWithOlderReleases(t *testing.T) {
	data, _ := writeSampleJournal(t)
	for rest := data; len(rest) > 0; {
		n, record, ok := parseRecord(rest)
		if !ok || record[0] < 1 || record[0] > 3 {
			t.Fatalf("the journal has the record %x, want only record kinds 1 to 3, which earlier releases accept", record)
		}
		if index, size := binary.Uvarint(record[1:]); record[0] == 3 && (size <= 0 || index > 9) {
			t.Fatalf("the journal has the index record %x, want an index that earlier releases read as at most 9", record)
		}
		rest = rest[n:]
	}
	for _, mixed := range [][]byte{toUnframedJournal(data), slices.Concat(data, toUnframedJournal(data)), slices.Concat(toUnframedJournal(data), data)} {
		j, err := openJournalFromBytes(t, mixed)
		if err != nil || formatTasks(j) != "j-2 j-3 j-4 @9" {
			t.Fatal(err)
		}
		j.Close()
	}
}
