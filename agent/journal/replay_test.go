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

// withoutFrames returns the journal that a release without frames would have written.
func withoutFrames(data []byte) (out []byte) {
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
	framed, _ := written(t)
	for _, data := range [][]byte{framed, withoutFrames(framed)} {
		for bit := range 8 * len(data) {
			damaged := bytes.Clone(data)
			damaged[bit/8] ^= 1 << (bit % 8)
			if _, err := (&Journal{tasks: map[string]*pb.Assignment{}}).replay(damaged); err == nil {
				t.Errorf("bit %d of byte %d of %d was not detected", bit%8, bit/8, len(data))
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
		a := numbered(n)
		a.JobName = strings.Repeat("x", 1100)
		return []*pb.Assignment{a}
	}
	err = errors.Join(j.RecordAssignments(5, large(1)), j.RecordAssignments(6, large(2)))
	synced = int(j.size)
	err = errors.Join(err, j.RemoveTasks([]string{strings.Repeat("y", 600)}), j.RecordAssignments(7, append(large(3), large(4)...)), j.Close())
	data, readErr := os.ReadFile(j.path)
	if err != nil || readErr != nil {
		t.Fatal(err, readErr)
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
		if _, err := j.replay(torn); err != nil || names(j) != "j-1 j-2 @6" {
			t.Errorf("lost sectors %b: %s (%v)", lost, names(j), err)
		}
	}
}

func TestJournalRejectsZerosInSyncedData(t *testing.T) {
	data, synced := largeJournal(t)
	for start := 0; start < synced; start += sectorBytes {
		damaged := bytes.Clone(data)
		clear(damaged[start : start+sectorBytes])
		if _, err := reopen(t, damaged); err == nil {
			t.Errorf("the zeros at byte %d were not detected", start)
		}
	}
}

func TestJournalRejectedAsCorruptIsNotModified(t *testing.T) {
	data, _ := written(t)
	data, path := data[:len(data)-3], filepath.Join(t.TempDir(), journalFile)
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := OpenChecked(filepath.Dir(path), func([]*pb.Assignment) error { return errors.New("a task is running") })
	if after, _ := os.ReadFile(path); err == nil || !bytes.Equal(after, data) {
		t.Errorf("got %v, and %d of %d bytes remain", err, len(after), len(data))
	}
}

// A release without frames accepts only the three kinds of records, and reads a uvarint at the start
// of an index record.
func TestJournalFormatIsCompatibleWithOlderReleases(t *testing.T) {
	data, _ := written(t)
	for rest := data; len(rest) > 0; {
		n, record, ok := parseRecord(rest)
		if !ok || record[0] < 1 || record[0] > 3 {
			t.Fatalf("an earlier release rejects the record %x", record)
		}
		if index, size := binary.Uvarint(record[1:]); record[0] == 3 && (size <= 0 || index > 9) {
			t.Fatalf("an earlier release misreads the index record %x", record)
		}
		rest = rest[n:]
	}
	for _, mixed := range [][]byte{withoutFrames(data), slices.Concat(data, withoutFrames(data)), slices.Concat(withoutFrames(data), data)} {
		j, err := reopen(t, mixed)
		if err != nil || names(j) != "j-2 j-3 j-4 @9" {
			t.Fatal(err)
		}
		j.Close()
	}
}
