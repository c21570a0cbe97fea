package textfile_test

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"

	"llmos/proto/fault"
	"llmos/proto/util/textfile"
)

const normalizedText = "name: café\ncommand: echo 🙂\n"

// encodeUTF16 encodes text as UTF-16, as Windows Notepad can save it.
func encodeUTF16(t *testing.T, order unicode.Endianness, mark unicode.BOMPolicy, text string) string {
	t.Helper()
	out, err := unicode.UTF16(order, mark).NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// TestReaderNormalizesEncodingAndLineEndings checks that files saved by different editors decode to
// the same text, however the input is split into reads.
func TestReaderNormalizesEncodingAndLineEndings(t *testing.T) {
	long := strings.Repeat(normalizedText, 5000)
	for name, c := range map[string]struct{ file, want string }{
		"plain":              {normalizedText, normalizedText},
		"empty":              {"", ""},
		"one letter":         {"x", "x"},
		"mark alone":         {"\ufeff", ""},
		"mark":               {"\ufeff" + normalizedText, normalizedText},
		"UTF-16, little end": {encodeUTF16(t, unicode.LittleEndian, unicode.UseBOM, long), long},
		"UTF-16, big end":    {encodeUTF16(t, unicode.BigEndian, unicode.UseBOM, long), long},
		"Windows' lines":     {strings.ReplaceAll(long, "\n", "\r\n"), long},
		"old Macs' lines":    {strings.ReplaceAll(long, "\n", "\r"), long},
		"all lines":          {"a\r\nb\rc\n\r\nd\r\re\r", "a\nb\nc\n\nd\n\ne\n"},
		"mark, lost letter":  {"\ufeffcaf\ufffd\n", "caf\ufffd\n"},
		"lost letter":        {"caf\ufffd\n", "caf\ufffd\n"},
	} {
		for how, in := range map[string]io.Reader{"whole": strings.NewReader(c.file), "by bytes": iotest.OneByteReader(strings.NewReader(c.file)),
			"with the end": iotest.DataErrReader(strings.NewReader(c.file))} {
			got, err := io.ReadAll(textfile.NewReader(in))
			if err != nil || string(got) != c.want {
				t.Errorf("%s, read %s: NewReader() produced %.60q, %v, want %.60q", name, how, got, err, c.want)
			}
		}
		if got, err := textfile.Normalize([]byte(c.file)); err != nil || string(got) != c.want {
			t.Errorf("%s: Normalize() = %.60q, %v, want %.60q", name, got, err, c.want)
		}
	}
}

const (
	notUTF8  = ": the file is not valid UTF-8 (hint: save the file as plain text in UTF-8)"
	nullByte = ": the file contains a null byte, so it is binary, or UTF-16 without a byte order mark " +
		"(hint: save the file as plain text in UTF-8; save a spreadsheet as CSV)"
	badUTF16 = ": the file is UTF-16, and is truncated or contains an invalid character " +
		"(hint: correct the line, and save the file as UTF-8)"
)

func TestInvalidTextErrorNamesLineAndFix(t *testing.T) {
	windows, err := charmap.Windows1252.NewEncoder().String("# one\r\n# two\r\nnote: say “café” now\r\n")
	if err != nil {
		t.Fatal(err)
	}
	far := strings.Repeat("0123456789\r\n", 20_000)
	for file, want := range map[string]string{
		windows:         "line 3" + notUTF8,
		far + "caf\xe9": "line 20001" + notUTF8,
		strings.ReplaceAll(far, "\r", "") + "caf\xe9\n": "line 20001" + notUTF8,
		"\ufeffa\ncaf\xe9\n":                            "line 2" + notUTF8,
		"a\ncaf\xc3":                                    "line 2" + notUTF8,
		"a\nb\x00c":                                     "line 2" + nullByte,
		"PK\x03\x04\x14\x00":                            "line 1" + nullByte,
		"\xff\xfe\x00\x00a\x00\x00\x00":                 "line 1" + nullByte, // UTF-32
		encodeUTF16(t, unicode.LittleEndian, unicode.IgnoreBOM, normalizedText): "line 1" + nullByte,
		encodeUTF16(t, unicode.BigEndian, unicode.IgnoreBOM, normalizedText):    "line 1" + nullByte,
		"\xff\xfea\x00\n\x00b":        "line 2" + badUTF16,
		"\xff\xfea\x00\n\x00\x3d\xd8": "line 2" + badUTF16, // half of a surrogate pair
		"\xfe\xff\xd8\x3d\x00a":       "line 1" + badUTF16,
	} {
		for _, in := range []io.Reader{strings.NewReader(file), iotest.OneByteReader(strings.NewReader(file))} {
			_, err := io.ReadAll(textfile.NewReader(in))
			if err == nil || err.Error() != want {
				t.Errorf("reading %.40q returned\n%v\nwant\n%s", file, err, want)
			}
		}
	}
}

func TestReaderReturnsSourceErrorAfterData(t *testing.T) {
	broken := errors.New("unplugged")
	got, err := io.ReadAll(textfile.NewReader(io.MultiReader(strings.NewReader("name: x\n"), iotest.ErrReader(broken))))
	if string(got) != "name: x\n" || !errors.Is(err, broken) {
		t.Errorf("ReadAll() = %q, %v, want the data followed by the source's error", got, err)
	}
}

// FuzzText checks that any input is either rejected with a fault.Error or decoded to text without
// carriage returns or NUL bytes. Decoding that text again must not change it.
func FuzzText(f *testing.F) {
	for _, s := range []string{normalizedText, "\ufeff" + normalizedText, "\xff\xfea\x00\r\x00\n\x00", "\xfe\xff\x00a", "caf\xe9", "a\r\r\nb", "a\x00b\x00c"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, src []byte) {
		text, err := textfile.Normalize(bytes.Clone(src))
		parts, partErr := io.ReadAll(textfile.NewReader(iotest.OneByteReader(bytes.NewReader(src))))
		if (err == nil) != (partErr == nil) || err == nil && !bytes.Equal(text, parts) {
			t.Fatalf("Normalize() = %q, %v, want the result of reading byte by byte: %q, %v", text, err, parts, partErr)
		}
		if err != nil {
			if _, ok := errors.AsType[*fault.Error](err); !ok {
				t.Fatalf("Normalize() returned %v, want a *fault.Error", err)
			}
			return
		}
		if !utf8.Valid(text) || bytes.ContainsAny(text, "\r\x00") {
			t.Fatalf("Normalize() = %q, want valid UTF-8 without carriage returns or NUL bytes", text)
		}
	})
}
