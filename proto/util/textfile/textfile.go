// Package textfile reads text, CSV and YAML files that users write, as editors and spreadsheets
// save them on any OS.
//
// It accepts UTF-8 with or without a byte-order mark, UTF-16, and any line ending, and normalizes
// the text to UTF-8 with \n line endings. Invalid input is rejected with a line number, never
// replaced. The package opens no files; see the subpackage open.
package textfile

import (
	"bytes"
	"errors"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const chunkBytes = 64 << 10 // bytes per read

// Reader normalizes text as it streams. An error is either a read error or a *fault.Error with a
// line number.
type Reader struct {
	in      io.Reader
	chunk   []byte // read buffer; starts with the carried bytes
	ready   []byte // normalized text that Read has not returned yet
	carried int    // bytes held back because a character was incomplete
	lines   int    // complete lines so far
	started bool
	utf16   bool // the source is UTF-16
	afterCR bool // the last chunk ended in \r, possibly half of \r\n
	err     error
}

// NewReader returns a Reader that normalizes in.
func NewReader(in io.Reader) *Reader { return &Reader{in: in, chunk: make([]byte, chunkBytes)} }

// Normalize returns the normalized text of a whole file.
func Normalize(src []byte) ([]byte, error) {
	if isNormalized(src) {
		return src, nil
	}
	return io.ReadAll(NewReader(bytes.NewReader(src)))
}

// isNormalized reports whether Normalize would return src unchanged.
func isNormalized(src []byte) bool {
	return utf8.Valid(src) && bytes.IndexByte(src, '\r') < 0 && bytes.IndexByte(src, 0) < 0 && !bytes.HasPrefix(src, bomUTF8) && checkFileSignature(src) == nil
}

func (r *Reader) Read(p []byte) (int, error) {
	for len(r.ready) == 0 && r.err == nil && len(p) > 0 {
		r.fill()
	}
	n := copy(p, r.ready)
	if r.ready = r.ready[n:]; n > 0 || len(p) == 0 {
		return n, nil
	}
	return 0, r.err
}

// fill reads, validates and normalizes the next chunk.
func (r *Reader) fill() {
	if !r.started {
		r.started = true
		if r.err = r.detectEncoding(); r.err != nil {
			return
		}
	}
	n, err := r.in.Read(r.chunk[r.carried:])
	text := r.chunk[:r.carried+n]
	complete := len(text)
	if !errors.Is(err, io.EOF) {
		complete -= incompleteSuffixLen(text)
	}
	if at := firstInvalidByte(text[:complete], r.utf16); at >= 0 {
		r.err = encodingError(text, at, r.lines+bytes.Count(normalizeNewlines(bytes.Clone(text[:at]), r.afterCR), []byte{'\n'})+1, r.utf16)
		return
	}
	// r.ready must be a copy, because r.chunk is overwritten below.
	rest := bytes.Clone(text[complete:])
	ended := complete > 0 && text[complete-1] == '\r'
	r.ready = bytes.Clone(normalizeNewlines(text[:complete], r.afterCR))
	if complete > 0 {
		r.afterCR = ended
	}
	r.lines += bytes.Count(r.ready, []byte{'\n'})
	r.carried = copy(r.chunk, rest)
	r.err = err
}

// incompleteSuffixLen returns the length of the last word of text if that word ends in an
// incomplete character, and otherwise 0. The whole word is held back because encodingError needs it
// to guess the encoding.
func incompleteSuffixLen(text []byte) int {
	for n := 1; n < utf8.UTFMax && n <= len(text); n++ {
		if at := len(text) - n; utf8.RuneStart(text[at]) {
			if utf8.FullRune(text[at:]) {
				return 0
			}
			return len(text) - wordStart(text, at)
		}
	}
	return 0
}

// firstInvalidByte returns the index of the first NUL or invalid UTF-8 byte, or -1. For UTF-16
// input, U+FFFD is invalid too, because the decoder substitutes it for an unpaired surrogate.
func firstInvalidByte(text []byte, utf16 bool) int {
	at := bytes.IndexByte(text, 0)
	if utf16 {
		if i := bytes.Index(text, []byte("\ufffd")); i >= 0 && (at < 0 || i < at) {
			at = i
		}
	}
	if utf8.Valid(text) {
		return at
	}
	for i := 0; i < len(text); {
		c, n := utf8.DecodeRune(text[i:])
		if c == utf8.RuneError && n == 1 || i == at {
			return i
		}
		i += n
	}
	return at
}

// normalizeNewlines converts \r\n and \r to \n in place. afterCR is true if the previous chunk
// ended in \r.
func normalizeNewlines(text []byte, afterCR bool) []byte {
	if afterCR && len(text) > 0 && text[0] == '\n' {
		text = text[1:]
	}
	at := bytes.IndexByte(text, '\r')
	if at < 0 {
		return text
	}
	out := text[:at]
	for i := at; i < len(text); i++ {
		switch {
		case text[i] != '\r':
			out = append(out, text[i])
		default:
			out = append(out, '\n')
			if i+1 < len(text) && text[i+1] == '\n' {
				i++
			}
		}
	}
	return out
}

const signatureBytes = 4 // bytes examined to detect the encoding

var bomUTF8, bomUTF16LE, bomUTF16BE = []byte("\xef\xbb\xbf"), []byte("\xff\xfe"), []byte("\xfe\xff")

// detectEncoding examines the first bytes and installs the matching decoder.
func (r *Reader) detectEncoding() error {
	head := make([]byte, signatureBytes)
	n, err := io.ReadFull(r.in, head)
	if head = head[:n]; err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	if err := checkFileSignature(head); err != nil {
		return err
	}
	endian, mark := unicode.LittleEndian, 0
	switch {
	case bytes.HasPrefix(head, bomUTF8):
		r.in = io.MultiReader(bytes.NewReader(head[len(bomUTF8):]), r.in)
		return nil
	case bytes.HasPrefix(head, bomUTF16LE):
		mark = len(bomUTF16LE)
	case bytes.HasPrefix(head, bomUTF16BE):
		endian, mark = unicode.BigEndian, len(bomUTF16BE)
	case n == signatureBytes && head[0] != 0 && head[1] == 0 && head[2] != 0 && head[3] == 0: // Latin text in UTF-16LE without a BOM
	case n == signatureBytes && head[0] == 0 && head[1] != 0 && head[2] == 0 && head[3] != 0:
		endian = unicode.BigEndian
	default:
		r.in = io.MultiReader(bytes.NewReader(head), r.in)
		return nil
	}
	r.utf16 = true
	r.in = unicode.UTF16(endian, unicode.IgnoreBOM).NewDecoder().Reader(io.MultiReader(bytes.NewReader(head[mark:]), r.in))
	return nil
}

func invalidLineError(line int, format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).At("", line)
}
