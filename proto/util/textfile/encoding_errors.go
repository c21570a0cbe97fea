package textfile

import (
	"bytes"

	"golang.org/x/text/encoding/charmap"

	"llmos/proto/fault"
)

// nonTextSignatures lists the leading bytes of file types that users often pass by mistake instead
// of plain text.
var nonTextSignatures = []struct{ head, what, hint string }{
	{"PK\x03\x04", "the file is a spreadsheet workbook or another ZIP archive", "save the sheet as CSV, or extract the archive"},
	{"\x1f\x8b", "the file is compressed with gzip", "to decompress the file, run: gunzip FILE"},
	{"\x28\xb5\x2f\xfd", "the file is compressed with zstd", "to decompress the file, run: unzstd FILE"},
	{"%PDF", "the file is a PDF", "provide a plain text file"},
	{"```", "the file starts with a Markdown code fence (```)", "remove the lines that contain the code fence"},
}

// checkFileSignature returns an error if head matches an entry of nonTextSignatures.
func checkFileSignature(head []byte) error {
	for _, o := range nonTextSignatures {
		if bytes.HasPrefix(head, []byte(o.head)) {
			return invalidLineError(0, "%s", o.what).Hint("%s", o.hint)
		}
	}
	return nil
}

// encodingError returns the error for the invalid byte text[at].
func encodingError(text []byte, at, line int, utf16 bool) *fault.Error {
	if utf16 {
		return invalidLineError(line, "the file is UTF-16, and contains an invalid character").Hint("save the file as UTF-8")
	}
	if text[at] == 0 {
		return invalidLineError(line, "the file is not a text file: it contains a null byte").Hint("provide a UTF-8 text file")
	}
	word := wordAround(text, at)
	encoding, charset := guessEncoding(word)
	if encoding == "" {
		return invalidLineError(line, "the file is not valid UTF-8").Hint("save the file as UTF-8")
	}
	decoded, _ := charmap.Windows1252.NewDecoder().Bytes(word) // guessEncoding has excluded undefined bytes
	return invalidLineError(line, "the file is not valid UTF-8; it appears to be %s, in which the invalid text reads %s", encoding, fault.Quoted(string(decoded))).
		Hint("save the file as UTF-8, or convert it: iconv -f %s -t UTF-8 FILE", charset)
}

const maxWordBytes = 24 // on each side of the invalid byte

// wordAround returns the word that contains text[at].
func wordAround(text []byte, at int) []byte {
	to := at + 1
	for to < len(text) && to-at < maxWordBytes && isWordByte(text[to]) {
		to++
	}
	return text[wordStart(text, at):to]
}

func wordStart(text []byte, at int) int {
	from := at
	for from > 0 && at-from < maxWordBytes && isWordByte(text[from-1]) {
		from--
	}
	return from
}

func isWordByte(b byte) bool {
	return b >= 0x80 || b >= '0' && b <= '9' || b >= 'A' && b <= 'Z' || b >= 'a' && b <= 'z'
}

// guessEncoding guesses the encoding of a word that is not valid UTF-8. It returns the display name
// and the iconv name, or empty strings if the word is neither Latin-1 nor Windows-1252.
func guessEncoding(word []byte) (name, charset string) {
	name, charset = "Latin-1", "ISO-8859-1"
	for _, b := range word {
		switch {
		case b == 0x81, b == 0x8d, b == 0x8f, b == 0x90, b == 0x9d: // undefined in Windows-1252
			return "", ""
		case b >= 0x80 && b < 0xa0: // control characters in Latin-1
			name, charset = "Windows-1252", "WINDOWS-1252"
		}
	}
	return name, charset
}
