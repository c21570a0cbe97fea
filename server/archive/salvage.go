package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"syscall"

	"github.com/klauspost/compress/zstd"
)

// This file finds the blocks of an archive file without using the file's structure. bbolt stores a
// key directly before its value, so a block always appears as: block number, log index, zstd frame.

const (
	labelBytes      = 16 // block number and log index
	scanWindowBytes = 1 << 20
	maxFrameBytes   = 64 << 20
)

var zstdMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}

// blockRef locates a compressed block that may be damaged.
type blockRef struct {
	file          io.ReaderAt
	offset, size  int64
	entry, number uint64 // not covered by the block's checksum
}

// zeroFillReader reads unreadable sectors, and the bytes after the end of the file, as zeros.
type zeroFillReader struct{ file io.ReaderAt }

func (r zeroFillReader) ReadAt(b []byte, offset int64) (int, error) {
	for done := 0; done < len(b); {
		n, err := r.file.ReadAt(b[done:], offset+int64(done))
		done += n
		skip := len(b) - done
		if errors.Is(err, syscall.EIO) {
			skip = min(skip, minPageBytes-int((offset+int64(done))%minPageBytes))
		} else if err != nil && !errors.Is(err, io.EOF) {
			return done, err
		}
		clear(b[done : done+skip])
		done += skip
	}
	return len(b), nil
}

// findBlocks returns everything in a file that looks like a block. The result includes the obsolete
// copies in free pages, which can replace a damaged block.
func findBlocks(file io.ReaderAt, size int64) (found []blockRef, err error) {
	file = zeroFillReader{file}
	window := make([]byte, labelBytes+min(size, scanWindowBytes)+int64(len(zstdMagic))-1)
	for start := int64(0); start < size; start += scanWindowBytes {
		if _, err := file.ReadAt(window, start); err != nil {
			return nil, err
		}
		for at := labelBytes; ; at++ {
			n := bytes.Index(window[at:], zstdMagic)
			if n < 0 {
				break
			}
			at += n
			ref := blockRef{file: file, offset: start + int64(at), number: binary.BigEndian.Uint64(window[at-16:]), entry: binary.BigEndian.Uint64(window[at-8:])}
			if ref.size, err = frameSize(file, ref.offset); err != nil {
				return nil, err
			}
			if ref.size > 0 && ref.offset+ref.size <= size {
				found = append(found, ref)
			}
		}
	}
	return found, nil
}

// frameSize returns the size of the zstd frame at offset, or 0 if the frame is invalid or has no
// checksum. RFC 8878 describes the format.
func frameSize(file io.ReaderAt, offset int64) (int64, error) {
	const sectionHeaderBytes, checksumBytes, runLengthType = 3, 4, 1
	b := make([]byte, zstd.HeaderMaxSize)
	if _, err := file.ReadAt(b, offset); err != nil {
		return 0, err
	}
	var h zstd.Header
	if h.Decode(b) != nil || !h.HasCheckSum {
		return 0, nil
	}
	for size := int64(h.HeaderSize); size < maxFrameBytes; {
		if _, err := file.ReadAt(b[:sectionHeaderBytes], offset+size); err != nil {
			return 0, err
		}
		bits := int64(b[0]) | int64(b[1])<<8 | int64(b[2])<<16
		length := bits >> 3
		if bits == 0 {
			break
		} else if bits>>1&3 == runLengthType {
			length = 1
		}
		if size += sectionHeaderBytes + length; bits&1 != 0 {
			return size + checksumBytes, nil
		}
	}
	return 0, nil
}
