package tasklog

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

const testTimeout = time.Minute

var fixedClock = func() time.Time { return time.UnixMilli(1_700_000_000_000) }

// readLogFrom reads a log from offset to its end, and checks that the chunks are contiguous.
func readLogFrom(t interface {
	Helper()
	Fatalf(string, ...any)
}, dir string, offset int64) (data []byte, first int64) {
	t.Helper()
	r := NewReader(dir, offset)
	defer r.Close()
	first = -1
	for {
		c, ok, err := r.Next()
		if err != nil {
			t.Fatalf("Reader.Next() failed: %v", err)
		}
		if !ok {
			return data, first
		}
		if first < 0 {
			first = c.Offset
		} else if c.Offset != first+int64(len(data)) {
			t.Fatalf("Reader.Next() returned a chunk at offset %d after %d bytes from offset %d, want contiguous chunks",
				c.Offset, len(data), first)
		}
		if len(c.Data) == 0 || len(c.Data) > maxChunkBytes {
			t.Fatalf("Reader.Next() returned a chunk of %d bytes, want 1 to %d", len(c.Data), maxChunkBytes)
		}
		data = append(data, c.Data...)
	}
}

func TestLogRotationPreservesByteOffsets(t *testing.T) {
	dir := t.TempDir()
	w, err := NewWriter(filepath.Join(dir, DirName), 0, fixedClock)
	if err != nil {
		t.Fatal(err)
	}
	w.store.maxBytes, w.store.maxSegmentBytes = 64<<10, 8<<10
	var all bytes.Buffer
	for i := range 20_000 {
		fmt.Fprintf(&all, "line %d\n", i)
	}
	w.CopyFrom(bytes.NewReader(all.Bytes()), false, nil)
	w.Finish(testTimeout, func() {})
	var size int64
	offsets, err := listSegmentOffsets(filepath.Join(dir, DirName))
	if err != nil || len(offsets) < 2 || offsets[0] == 0 {
		t.Fatalf("listSegmentOffsets() = %v, %v; want at least 2 segments, with the first one rotated out", offsets, err)
	}
	for _, o := range offsets {
		info, err := os.Stat(segmentPath(filepath.Join(dir, DirName), o))
		if err != nil {
			t.Fatal(err)
		}
		size += info.Size()
	}
	if size > w.store.maxBytes+ReadBufferBytes {
		t.Errorf("the log uses %d bytes on disk, want at most about %d", size, w.store.maxBytes)
	}
	kept, first := readLogFrom(t, dir, 0)
	if first != offsets[0] || !bytes.Equal(kept, all.Bytes()[first:]) {
		t.Errorf("the rotated log has %d bytes from offset %d, want the written bytes from offset %d", len(kept), first, offsets[0])
	}
	middle := first + int64(len(kept))/2
	if rest, at := readLogFrom(t, dir, middle); at != middle || !bytes.Equal(rest, all.Bytes()[middle:]) {
		t.Errorf("reading from offset %d returned %d bytes at offset %d, want the rest of the written bytes", middle, len(rest), at)
	}
}

func TestLogTailReturnsLastLines(t *testing.T) {
	dir := t.TempDir()
	s, err := newSegmentWriter(filepath.Join(dir, DirName), 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	s.maxSegmentBytes = 64
	for i := range 10 {
		s.appendRecords([]record{{data: fmt.Appendf(nil, "line %d\n", i)}})
	}
	for _, c := range []struct {
		more  string
		lines int64
		want  string
	}{
		{"", 1, "line 9\n"},
		{"", 3, "line 7\nline 8\nline 9\n"},
		{"", 10, "line 0\nline 1\nline 2\nline 3\nline 4\nline 5\nline 6\nline 7\nline 8\nline 9\n"},
		{"", 99, "line 0\nline 1\nline 2\nline 3\nline 4\nline 5\nline 6\nline 7\nline 8\nline 9\n"},
		{"part", 1, "part"},
		{"", 2, "line 9\npart"},
	} {
		if c.more != "" {
			s.appendRecords([]record{{data: []byte(c.more)}})
		}
		r := NewReader(dir, 0)
		if err := r.SeekTail(c.lines); err != nil {
			t.Fatal(err)
		}
		got, _ := readLogFrom(t, dir, r.Offset())
		if string(got) != c.want {
			t.Errorf("the last %d lines of the log are %q, want %q", c.lines, got, c.want)
		}
		r.Close()
	}
}

func TestLogReaderFollowsAcrossSegments(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "log")
		if err != nil {
			rt.Fatal(err)
		}
		s, err := newSegmentWriter(filepath.Join(dir, DirName), 1<<20)
		if err != nil {
			rt.Fatal(err)
		}
		s.maxSegmentBytes = rapid.Int64Range(40, 400).Draw(rt, "segment")
		r := NewReader(dir, 0)
		defer r.Close()
		var wrote, read []byte
		drain := func() {
			for {
				c, ok, err := r.Next()
				if err != nil {
					rt.Fatal(err)
				}
				if !ok {
					return
				}
				if c.Offset != int64(len(read)) {
					rt.Fatalf("Reader.Next() returned a chunk at offset %d, want %d", c.Offset, len(read))
				}
				read = append(read, c.Data...)
			}
		}
		for range rapid.IntRange(1, 30).Draw(rt, "writes") {
			data := rapid.SliceOfN(rapid.Byte(), 1, 100).Draw(rt, "data")
			s.appendRecords([]record{{data: data, stderr: rapid.Bool().Draw(rt, "stderr")}})
			wrote = append(wrote, data...)
			if rapid.Bool().Draw(rt, "read") {
				drain()
			}
		}
		drain()
		if !bytes.Equal(wrote, read) {
			rt.Fatalf("the reader's output differs from the input: wrote %d bytes, read %d", len(wrote), len(read))
		}
	})
}

// A log that a crash truncates at any byte must read as a prefix of what was written.
func TestTruncatedLogReadsAsPrefix(t *testing.T) {
	dir := t.TempDir()
	s, err := newSegmentWriter(filepath.Join(dir, DirName), 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	s.appendRecords([]record{{data: []byte("one\n")}, {data: []byte("two\n"), stderr: true}, {data: []byte("three\n")}})
	s.close()
	path := segmentPath(filepath.Join(dir, DirName), 0)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for closePipes := len(whole); closePipes >= 0; closePipes-- {
		if err := os.Truncate(path, int64(closePipes)); err != nil {
			t.Fatal(err)
		}
		if got, _ := readLogFrom(t, dir, 0); !strings.HasPrefix("one\ntwo\nthree\n", string(got)) {
			t.Fatalf("the log truncated at %d reads as %q, want a prefix of the written lines", closePipes, got)
		}
	}
}

// The writer's goroutine is not running at first, which simulates a disk that accepts no writes.
func TestSlowDiskDropsOutputAndCountsLostBytes(t *testing.T) {
	dir := t.TempDir()
	store, err := newSegmentWriter(filepath.Join(dir, DirName), DefaultMaxBytes)
	if err != nil {
		t.Fatal(err)
	}
	w := &Writer{queue: make(chan record, 2), done: make(chan struct{}), store: store, now: fixedClock}
	reader, pipe := io.Pipe()
	w.CopyFrom(reader, false, nil)
	piece := bytes.Repeat([]byte("x"), 1000)
	const pieces = 50
	for range pieces { // The task must not block although nothing drains the queue.
		if _, err := pipe.Write(piece); err != nil {
			t.Fatal(err)
		}
	}
	pipe.Close()
	w.pipes.Wait()
	lost := w.dropped.Load()
	if lost != (pieces-2)*1000 {
		t.Errorf("the writer counted %d dropped bytes, want %d", lost, (pieces-2)*1000)
	}
	go w.writeLoop()
	w.Finish(testTimeout, func() {})
	got, _ := readLogFrom(t, dir, 0)
	if !strings.Contains(string(got), fmt.Sprintf("%d bytes of output were dropped", lost)) {
		t.Errorf("the log ends with %q, want a note that %d bytes were dropped", got[max(0, len(got)-200):], lost)
	}
}

func TestFullDiskDropsOutputAndCountsLostBytes(t *testing.T) {
	s, err := newSegmentWriter(filepath.Join(t.TempDir(), DirName), 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	s.close()
	if s.file, err = os.OpenFile("/dev/full", os.O_WRONLY, 0); err != nil {
		t.Skip("there is no /dev/full")
	}
	if lost := s.appendRecords([]record{{data: []byte("hello")}}); lost != 5 || s.offset != 0 {
		t.Errorf("appendRecords() on a full disk lost %d bytes and left the offset at %d, want 5 and 0", lost, s.offset)
	}
}

func FuzzRecord(f *testing.F) {
	f.Add(appendRecord(nil, record{data: []byte("x")}))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		r, n, err := decodeRecordHeader(data)
		if err != nil {
			return
		}
		if n <= 0 || n > maxRecordBytes {
			t.Fatalf("decodeRecordHeader() returned the length %d, want 1 to %d", n, maxRecordBytes)
		}
		if len(data) >= recordHeaderBytes+n {
			r.data = data[recordHeaderBytes : recordHeaderBytes+n]
			again, m, err := decodeRecordHeader(appendRecord(nil, r))
			if err != nil || m != n || again.stderr != r.stderr || again.timeMS != r.timeMS {
				t.Fatalf("decoding the re-encoded record returned %+v, %v; want %+v", again, err, r)
			}
		}
	})
}
