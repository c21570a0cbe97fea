package chunk

import (
	"bytes"
	"context"
	"errors"
	"os"
)

// This file keeps the holes of a sparse file that are smaller than a chunk.

const holeBlockBytes = 4 << 10

var zeroBlock [holeBlockBytes]byte

// forEachBlockRun divides data, which starts at offset at of a file, into runs of zero blocks and runs of
// other bytes.
func forEachBlockRun(data []byte, at int64, fn func(run []byte, at int64, isZero bool) error) error {
	start, isZero := 0, false
	for next := int(-at & (holeBlockBytes - 1)); next < len(data); next += holeBlockBytes {
		block := data[next:min(next+holeBlockBytes, len(data))]
		if bytes.Equal(block, zeroBlock[:]) == isZero {
			continue
		}
		if next > start {
			if err := fn(data[start:next], at+int64(start), isZero); err != nil {
				return err
			}
		}
		start = next
		isZero = !isZero
	}
	return fn(data[start:], at+int64(start), isZero)
}

// isMostlyData reports whether zero blocks are less than a quarter of data. Holes would then fragment the file
// for little gain.
func isMostlyData(data []byte, at int64) bool {
	zeros := 0
	_ = forEachBlockRun(data, at, func(run []byte, _ int64, isZero bool) error {
		if isZero {
			zeros += len(run)
		}
		return nil
	})
	return zeros == 0 || zeros < len(data)/4
}

// WriteWithHoles is like f.WriteAt, but turns zero blocks into holes. It does not extend f with a hole.
func WriteWithHoles(f *os.File, data []byte, at int64) error {
	if isMostlyData(data, at) {
		_, err := f.WriteAt(data, at)
		return err
	}
	return forEachBlockRun(data, at, func(run []byte, at int64, isZero bool) error {
		if isZero {
			if err := punchHole(f, at, int64(len(run))); !errors.Is(err, errors.ErrUnsupported) {
				return err
			}
		}
		_, err := f.WriteAt(run, at)
		return err
	})
}

// A SparseWriter fills an empty file, and leaves holes in place of zero blocks.
type SparseWriter struct {
	file    *os.File
	size    int64
	written int64 // the end of the last write to the file
}

// NewSparseWriter returns a writer for the empty file f.
func NewSparseWriter(f *os.File) *SparseWriter { return &SparseWriter{file: f} }

// Write implements io.Writer.
func (w *SparseWriter) Write(data []byte) (int, error) {
	write := func(run []byte, at int64, isZero bool) error {
		if isZero {
			return nil
		}
		w.written = at + int64(len(run))
		_, err := w.file.WriteAt(run, at)
		return err
	}
	if err := forEachBlockRun(data, w.size, write); err != nil {
		return 0, err
	}
	w.size += int64(len(data))
	return len(data), nil
}

// Truncate discards the data after the first size bytes.
func (w *SparseWriter) Truncate(size int64) error {
	w.size = size
	w.written = size
	return w.file.Truncate(size)
}

// Finish completes a file that ends with a hole.
func (w *SparseWriter) Finish() error {
	if w.written == w.size {
		return nil
	}
	return w.file.Truncate(w.size)
}

// MirrorFile makes out equal to the first size bytes of in. It writes only the chunks that differ, and keeps
// holes. It returns io.EOF if in is shorter.
func MirrorFile(ctx context.Context, out, in *os.File, size int64) error {
	isCloned := out.Truncate(size) == nil && cloneFile(out, in) == nil
	if err := out.Truncate(size); err != nil || isCloned {
		return err
	}
	const step = MaxSize / 2 // both halves of the buffer are in use
	return ForEachParallel(ctx, int((size+step-1)/step), func(i int, buf []byte) error {
		at := int64(i) * step
		n := min(step, size-at)
		want, have := buf[:n], buf[step:step+n]
		isEmpty := isHole(out, at, n)
		if isEmpty && isHole(in, at, n) {
			return nil
		}
		if _, err := in.ReadAt(want, at); err != nil {
			return err
		}
		if !isEmpty {
			if _, err := out.ReadAt(have, at); err != nil || bytes.Equal(have, want) {
				return err
			}
		}
		return WrapNoSpace(WriteWithHoles(out, want, at))
	})
}
