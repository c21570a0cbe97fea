package checkpoint

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"os"
	"syscall"

	"github.com/klauspost/compress/zstd"

	"llmos/transport/chunk"
)

// This file checks the end of the files whose size differs from save to save, such as compressed files.

// FileEnd is what the format of a file shows about the file's end.
type FileEnd int

const (
	endUnknown FileEnd = iota
	endPresent
	endMissing
)

const (
	maxDecompressedBytes = 4 << 30 // bounds the time of a check
	maxZstdWindowBytes   = 128 << 20
	bzip2EndMagic        = 0x177245385090 // 48 bits, followed by a checksum of 32 bits and up to 7 bits of padding
)

// CheckFileEnd reports whether a file ends as its format requires. It can read the whole file.
func CheckFileEnd(root chunk.Root, name string) FileEnd {
	head, tail := readHeadAndTail(root, name)
	switch {
	case min(len(head), len(tail)) < len(zipHeaderMagic):
		return endUnknown
	case bytes.HasPrefix(head, zipHeaderMagic):
		return endIf(hasZipEndRecord(tail))
	case bytes.HasPrefix(head, []byte("\xfd7zXZ\x00")):
		return endIf(bytes.HasSuffix(tail, []byte("YZ")))
	case bytes.HasPrefix(head, []byte("BZh")) && bytes.HasPrefix(head[4:], []byte("1AY&SY")):
		return endIf(hasBzip2End(tail))
	case bytes.HasPrefix(head, []byte("\x1f\x8b\x08")):
		return checkStreamEnd(root, name, func(r io.Reader) (io.ReadCloser, error) { return gzip.NewReader(r) })
	case bytes.HasPrefix(head, []byte("\x28\xb5\x2f\xfd")):
		return checkStreamEnd(root, name, openZstd)
	case head[0] == 0x78 && (int(head[0])<<8|int(head[1]))%31 == 0: // joblib writes zlib streams
		return checkStreamEnd(root, name, zlib.NewReader)
	case isWholePickle(head, tail):
		return endPresent
	}
	return endUnknown
}

func endIf(isPresent bool) FileEnd {
	if isPresent {
		return endPresent
	}
	return endMissing
}

func hasBzip2End(tail []byte) bool {
	const checksumBytes, windowBytes = 4, 7
	if len(tail) < checksumBytes+windowBytes {
		return false
	}
	var window uint64
	for _, b := range tail[len(tail)-checksumBytes-windowBytes : len(tail)-checksumBytes] {
		window = window<<8 | uint64(b)
	}
	for padding := range 8 {
		if window>>padding&(1<<48-1) == bzip2EndMagic {
			return true
		}
	}
	return false
}

// isWholePickle reports whether a file is a pickle of protocol 2 or later that completes an object and stops.
// The opposite shows nothing, because raw data can follow a pickle.
func isWholePickle(head, tail []byte) bool {
	const completingOpcodes = "usaeb\x94" // SETITEMS, SETITEM, APPEND, APPENDS, BUILD and MEMOIZE
	last := tail[len(tail)-2:]
	return head[0] == 0x80 && head[1] >= 2 && head[1] <= 5 && last[1] == '.' && bytes.IndexByte([]byte(completingOpcodes), last[0]) >= 0
}

func openZstd(r io.Reader) (io.ReadCloser, error) {
	d, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindowBytes))
	if err != nil {
		return nil, err
	}
	return d.IOReadCloser(), nil
}

// checkStreamEnd decompresses a file.
func checkStreamEnd(root chunk.Root, name string, open func(io.Reader) (io.ReadCloser, error)) FileEnd {
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return endUnknown
	}
	defer func() { _ = f.Close() }()
	var size int64
	stream, err := open(f)
	if err == nil {
		size, err = io.Copy(io.Discard, io.LimitReader(stream, maxDecompressedBytes))
		_ = stream.Close() // Copy has returned any error
	}
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return endMissing
	case err != nil || size == maxDecompressedBytes:
		return endUnknown
	}
	return endPresent
}
