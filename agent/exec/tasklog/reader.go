package tasklog

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// maxChunkBytes bounds the data of one Chunk.
const maxChunkBytes = 64 << 10

// maxChunkSpanMS bounds the time between the first and the last byte of one Chunk, so that the logs of
// several tasks can be merged by time.
const maxChunkSpanMS = 20

// readAheadBytes is the size of a Reader's buffer, which holds at least two records.
const readAheadBytes = 2 * (maxRecordBytes + recordHeaderBytes)

// Chunk is a contiguous piece of a task's stdout or stderr.
type Chunk struct {
	Stderr bool
	Data   []byte // owned by the caller
	Offset int64  // stream offset of the first byte
	TimeMS int64  // when the first byte was read from the task
}

// Reader reads a task's log, which the shim may still be writing. It is not safe for concurrent
// use.
type Reader struct {
	dir          string
	offset       int64    // offset of the next byte to return
	file         *os.File // current segment; nil if no segment is open
	segmentStart int64    // stream offset of the current segment
	recordOffset int64    // stream offset of the record at pos
	pos          int64    // file position of the next record
	window       []byte   // buffered file contents starting at pos
	zeroTail     bool     // the current segment has zeros at pos
}

// NewReader returns a Reader for the log in the task directory dir, starting at the given stream
// offset. Output that rotation has deleted is skipped.
func NewReader(dir string, offset int64) *Reader {
	return &Reader{dir: filepath.Join(dir, DirName), offset: max(offset, 0)}
}

// Offset returns the stream offset of the next byte that Next will return.
func (r *Reader) Offset() int64 { return r.offset }

// Close closes the current segment file.
func (r *Reader) Close() error {
	if r.file == nil {
		return nil
	}
	err := r.file.Close()
	r.file, r.window = nil, nil
	return err
}

// Next returns the next chunk, or false if no more output is available yet. Consecutive records
// from the same output are merged, within the limits of maxChunkBytes and maxChunkSpanMS.
func (r *Reader) Next() (Chunk, bool, error) {
	var chunk Chunk
	for {
		rec, length, err := r.peekRecord()
		if errors.Is(err, errTruncatedRecord) {
			moved, err := r.openNextSegment()
			if err != nil {
				return Chunk{}, false, err
			}
			if moved {
				if len(chunk.Data) > 0 {
					return chunk, true, nil // a chunk must not span a gap left by rotation
				}
				continue
			}
			return chunk, len(chunk.Data) > 0, nil
		}
		if err != nil {
			return Chunk{}, false, err
		}
		if r.recordOffset+int64(length) <= r.offset {
			r.skipRecord(length)
			continue
		}
		data := rec.data[max(0, r.offset-r.recordOffset):]
		if len(chunk.Data) == 0 {
			chunk = Chunk{Stderr: rec.stderr, Offset: r.offset, TimeMS: rec.timeMS}
		} else if chunk.Stderr != rec.stderr || len(chunk.Data)+len(data) > maxChunkBytes || rec.timeMS-chunk.TimeMS > maxChunkSpanMS {
			return chunk, true, nil
		}
		chunk.Data = append(chunk.Data, data...)
		r.offset += int64(len(data))
		r.skipRecord(length)
	}
}

// peekRecord decodes the record at pos without consuming the record. It returns errTruncatedRecord
// if the record is not completely written yet.
func (r *Reader) peekRecord() (record, int, error) {
	if r.file == nil {
		return record{}, 0, errTruncatedRecord
	}
	if err := r.fillWindow(recordHeaderBytes); err != nil {
		return record{}, 0, err
	}
	// A power loss can leave zeros in place of unsynced data. The zeros end the segment.
	if r.zeroTail = [recordHeaderBytes]byte(r.window) == [recordHeaderBytes]byte{}; r.zeroTail {
		r.window = nil
		return record{}, 0, errTruncatedRecord
	}
	rec, length, err := decodeRecordHeader(r.window)
	if err != nil {
		return record{}, 0, fmt.Errorf("%s: %w", r.file.Name(), err)
	}
	if err := r.fillWindow(recordHeaderBytes + length); err != nil {
		return record{}, 0, err
	}
	rec.data = r.window[recordHeaderBytes : recordHeaderBytes+length]
	return rec, length, nil
}

// fillWindow buffers at least n bytes in r.window. It returns errTruncatedRecord if the file is too
// short.
func (r *Reader) fillWindow(n int) error {
	if len(r.window) >= n {
		return nil
	}
	buf := make([]byte, readAheadBytes)
	got, err := r.file.ReadAt(buf, r.pos)
	if err != nil && err != io.EOF {
		return fmt.Errorf("read the log: %w", err)
	}
	r.window = buf[:got]
	if got < n {
		return errTruncatedRecord
	}
	return nil
}

func (r *Reader) skipRecord(length int) {
	n := recordHeaderBytes + length
	if r.window = r.window[n:]; len(r.window) == 0 {
		r.window = nil // release the buffer so that an idle Reader uses little memory
	}
	r.pos += int64(n)
	r.recordOffset += int64(length)
}

// openNextSegment advances to the later segment that contains r.offset, or to the oldest later
// segment if that offset was deleted. It returns true if the caller should retry the read, and
// false at the end of the log.
func (r *Reader) openNextSegment() (bool, error) {
	offsets, err := listSegmentOffsets(r.dir)
	if err != nil || len(offsets) == 0 {
		return false, err
	}
	target := -1
	for i, start := range offsets {
		if r.file != nil && start <= r.segmentStart {
			continue // already read
		}
		if target < 0 || start <= r.offset {
			target = i
		}
	}
	if target < 0 {
		return false, nil
	}
	start := offsets[target]
	f, err := os.Open(segmentPath(r.dir, start))
	if errors.Is(err, os.ErrNotExist) {
		return true, nil // just deleted by rotation; the caller retries
	}
	if err != nil {
		return false, fmt.Errorf("read the log: %w", err)
	}
	if r.file != nil && !r.zeroTail {
		// The writer may have appended to the old segment since the last read. Read those records
		// first.
		if info, err := r.file.Stat(); err == nil && info.Size() > r.pos+int64(len(r.window)) {
			f.Close()
			r.window = nil
			return true, nil
		}
	}
	r.Close()
	r.file, r.segmentStart, r.recordOffset, r.pos, r.zeroTail = f, start, start, 0, false
	r.offset = max(r.offset, start)
	return true, nil
}

// SeekTail positions the reader the given number of lines before the current end of the log, or at
// the oldest retained output if the log is shorter.
func (r *Reader) SeekTail(lines int64) error {
	const maxLines = 1 << 20
	lines = min(max(lines, 0), maxLines)
	offsets, err := listSegmentOffsets(r.dir)
	if err != nil {
		return err
	}
	r.Close()
	first := true
	for i := len(offsets) - 1; i >= 0; i-- {
		starts, end, err := lineStartOffsets(r.dir, offsets[i], int(lines)+1)
		if err != nil {
			return err
		}
		if first {
			r.offset = end
			if n := len(starts); n > 0 && starts[n-1] == end {
				starts = starts[:n-1] // a trailing newline does not start a line
			}
			first = end == offsets[i] && i > 0 // if this segment is empty, the log ends in the previous segment
		}
		if n := int64(len(starts)); n >= lines {
			if lines > 0 {
				r.offset = starts[n-lines]
			}
			return nil
		} else {
			lines -= n
		}
		r.offset = offsets[i]
	}
	return nil
}

// lineStartOffsets returns the stream offsets at which lines start in a segment, and the segment's
// end offset. starts includes at least the last n lines; earlier lines may be omitted. Stream
// offset 0 counts as a line start.
func lineStartOffsets(dir string, start int64, n int) (starts []int64, end int64, err error) {
	f, err := os.Open(segmentPath(dir, start))
	if errors.Is(err, os.ErrNotExist) {
		return nil, start, nil
	}
	if err != nil {
		return nil, 0, fmt.Errorf("read the log: %w", err)
	}
	r := &Reader{dir: dir, file: f, segmentStart: start, recordOffset: start}
	defer r.Close()
	if start == 0 {
		starts = append(starts, 0)
	}
	for {
		rec, length, err := r.peekRecord()
		if errors.Is(err, errTruncatedRecord) {
			return starts, r.recordOffset, nil
		}
		if err != nil {
			return nil, 0, err
		}
		for i, c := range rec.data {
			if c == '\n' {
				starts = append(starts, r.recordOffset+int64(i)+1)
			}
		}
		if len(starts) > 2*n+1024 {
			starts = append(starts[:0:0], starts[len(starts)-n:]...)
		}
		r.skipRecord(length)
	}
}
