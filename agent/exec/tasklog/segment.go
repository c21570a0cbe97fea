package tasklog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// segmentWriter appends records to segment files and deletes the oldest segments. It is not safe
// for concurrent use.
type segmentWriter struct {
	dir             string
	maxBytes        int64 // limit on the total size of all segments
	file            *os.File
	fileBytes       int64
	offset          int64 // stream offset of the next byte
	maxSegmentBytes int64
}

// newSegmentWriter creates dir. The first segment is created on the first write.
func newSegmentWriter(dir string, maxBytes int64) (*segmentWriter, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the log directory: %w", err)
	}
	return &segmentWriter{dir: dir, maxBytes: maxBytes, maxSegmentBytes: maxBytes / segmentsPerLog}, nil
}

// rotate starts a new segment and deletes old segments to stay within maxBytes. The new segment is
// counted as full.
func (s *segmentWriter) rotate() error {
	s.close()
	f, err := os.OpenFile(segmentPath(s.dir, s.offset), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("cannot create a log segment: %w", err)
	}
	s.file, s.fileBytes = f, 0
	offsets, err := listSegmentOffsets(s.dir)
	if err != nil {
		return err
	}
	total := s.maxSegmentBytes
	for i := len(offsets) - 2; i >= 0; i-- { // skip the last segment, which is the new segment
		info, err := os.Stat(segmentPath(s.dir, offsets[i]))
		if err == nil {
			total += info.Size()
		}
		if total > s.maxBytes {
			_ = os.Remove(filepath.Join(s.dir, segmentName(offsets[i])))
		}
	}
	return nil
}

// appendRecords writes the records and returns the number of output bytes that could not be
// written.
func (s *segmentWriter) appendRecords(batch []record) (lost int64) {
	var buf []byte
	var size int64
	for _, r := range batch {
		if len(buf) > 0 && int64(len(buf)+recordHeaderBytes+len(r.data)) > s.maxSegmentBytes {
			lost += s.writeEncoded(buf, size)
			buf, size = buf[:0], 0
		}
		buf = appendRecord(buf, r)
		size += int64(len(r.data))
	}
	return lost + s.writeEncoded(buf, size)
}

// writeEncoded writes buf, which holds complete encoded records with size bytes of output. It
// rotates first if buf does not fit in the current segment. It returns size on failure and 0 on
// success.
func (s *segmentWriter) writeEncoded(buf []byte, size int64) (lost int64) {
	if s.file == nil || s.fileBytes > 0 && s.fileBytes+int64(len(buf)) > s.maxSegmentBytes {
		if err := s.rotate(); err != nil {
			return size
		}
	}
	if _, err := s.file.WriteAt(buf, s.fileBytes); err != nil {
		// The disk is probably full. Remove the partial write so that later records can still be
		// appended.
		_ = s.file.Truncate(s.fileBytes)
		return size
	}
	s.fileBytes += int64(len(buf))
	s.offset += size
	return 0
}

func (s *segmentWriter) close() {
	if s.file != nil {
		_ = s.file.Close()
		s.file = nil
	}
}

// segmentName returns the file name of the segment that starts at offset.
func segmentName(offset int64) string { return fmt.Sprintf("%020d%s", offset, segmentSuffix) }

// listSegmentOffsets returns the start offsets of the segments in dir in ascending order.
func listSegmentOffsets(dir string) ([]int64, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list the log segments: %w", err)
	}
	var offsets []int64
	for _, e := range entries {
		digits, ok := strings.CutSuffix(e.Name(), segmentSuffix)
		if !ok {
			continue
		}
		if offset, err := strconv.ParseInt(digits, 10, 64); err == nil && offset >= 0 {
			offsets = append(offsets, offset)
		}
	}
	slices.Sort(offsets)
	return offsets, nil
}

func segmentPath(dir string, offset int64) string { return filepath.Join(dir, segmentName(offset)) }
