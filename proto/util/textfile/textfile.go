// Package textfile reads text, CSV and YAML files that users write, as editors and spreadsheets
// save them on any OS.
//
// It accepts UTF-8, UTF-16 with a byte order mark, and any line ending, and normalizes the text to
// UTF-8 with \n line endings. Invalid input is rejected with a line number, never replaced. The
// package opens no files; see the subpackage open.
package textfile

import (
	"bufio"
	"bytes"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const readBytes = 64 << 10

// NewReader returns a reader that normalizes in. An error is either a read error or a *fault.Error
// with a line number.
func NewReader(in io.Reader) io.Reader {
	d := &decoder{Transformer: unicode.BOMOverride(transform.Nop)}
	decoded := transform.NewReader(bufio.NewReaderSize(in, readBytes), d)
	return transform.NewReader(decoded, &normalizer{source: d, line: 1})
}

// Normalize returns the normalized text of a whole file.
func Normalize(src []byte) ([]byte, error) {
	if isPlain(src) && !bytes.HasPrefix(src, []byte("\ufeff")) {
		return src, nil
	}
	return io.ReadAll(NewReader(bytes.NewReader(src)))
}

// isPlain reports whether text is UTF-8 without carriage returns and null bytes.
func isPlain(text []byte) bool {
	return utf8.Valid(text) && bytes.IndexByte(text, '\r') < 0 && bytes.IndexByte(text, 0) < 0
}

// IsUTF16 reports whether data starts with a UTF-16 byte order mark.
func IsUTF16(data []byte) bool {
	return bytes.HasPrefix(data, []byte("\xff\xfe")) || bytes.HasPrefix(data, []byte("\xfe\xff"))
}

// decoder records the start of its input, because only the UTF-16 decoder replaces invalid input with U+FFFD.
type decoder struct {
	transform.Transformer
	head []byte
}

func (d *decoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	if len(d.head) < 2 {
		d.head = bytes.Clone(src[:min(2, len(src))])
	}
	return d.Transformer.Transform(dst, src, atEOF)
}

// normalizer rejects invalid text, and converts \r\n and \r to \n.
type normalizer struct {
	transform.NopResetter
	source  *decoder
	line    int
	afterCR bool
}

func (n *normalizer) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	isUTF16 := IsUTF16(n.source.head)
	if !isUTF16 && !n.afterCR && len(src) <= len(dst) && isPlain(src) { // the usual case
		nSrc = copy(dst, src)
		nDst = nSrc
		n.line += bytes.Count(src[:nSrc], []byte("\n"))
	}
	for nSrc < len(src) {
		c, size := utf8.DecodeRune(src[nSrc:])
		switch {
		case nDst+size > len(dst):
			return nDst, nSrc, transform.ErrShortDst
		case c == '\n' && n.afterCR:
		case c == '\n', c == '\r':
			dst[nDst] = '\n'
			nDst++
			n.line++
		case c == 0:
			return nDst, nSrc, invalidLineError(n.line,
				"the file contains a null byte, so it is binary, or UTF-16 without a byte order mark").
				Hint("save the file as plain text in UTF-8; save a spreadsheet as CSV")
		case c == utf8.RuneError && !atEOF && !utf8.FullRune(src[nSrc:]):
			return nDst, nSrc, transform.ErrShortSrc
		case c == utf8.RuneError && size == 1:
			return nDst, nSrc, invalidLineError(n.line, "the file is not valid UTF-8").Hint("save the file as plain text in UTF-8")
		case c == utf8.RuneError && isUTF16:
			return nDst, nSrc, invalidLineError(n.line, "the file is UTF-16, and is truncated or contains an invalid character").
				Hint("correct the line, and save the file as UTF-8")
		default:
			nDst += utf8.EncodeRune(dst[nDst:], c)
		}
		n.afterCR = c == '\r'
		nSrc += size
	}
	return nDst, nSrc, nil
}

func invalidLineError(line int, format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).At("", line)
}
