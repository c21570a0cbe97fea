package textfile_test

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"llmos/proto/fault"
	"llmos/proto/util/textfile"
)

func isNodeListHeader(header []string) bool { return slices.Contains(header, "sn") }

// summarizeCSV parses CSV text and returns a summary with the header and each row with its line
// number, or the error. It parses the second field as a number.
func summarizeCSV(text string) string {
	s, err := textfile.NewCSVReader(strings.NewReader(text), isNodeListHeader)
	if err != nil {
		return err.Error()
	}
	out := fmt.Sprint(s.Header)
	for {
		row, err := s.NextRow()
		if errors.Is(err, io.EOF) {
			return out
		}
		var n string
		if err == nil && len(row) > 1 {
			n, err = s.NormalizeNumber(row[1])
		}
		if err != nil {
			return out + "; " + err.Error()
		}
		out += fmt.Sprintf("; %d %s %s", s.Line(), row[0], n)
	}
}

// TestCSVReaderHandlesSpreadsheetDialects checks that different delimiters and decimal separators
// give the same fields, and that ambiguous input is rejected.
func TestCSVReaderHandlesSpreadsheetDialects(t *testing.T) {
	const same = "[sn gpu]; 2 a 1.5; 3 b 2"
	const twice = "(hint: write the number without a thousands separator)"
	for text, want := range map[string]string{
		"sn,gpu\na,1.5\nb,2\n":                            same,
		"sn;gpu\na;1,5\nb;2\n":                            same,
		"sn\tgpu\na\t1,5\nb\t2":                           same,
		"SN , GPU\na, \"1,5\"\nb,2":                       same,
		"\"sn\";\"gpu\"\n\"a\";\"1.5\"\n\"b\";\"2\"\n":    same,
		"sn,gpu,,\na,1.5,,\nb,2,,\n,,,\n":                 same,
		"Our nodes, 2026;\n\nsn;gpu\na;1,5\n;\nb;2\n;;\n": "[sn gpu]; 4 a 1.5; 6 b 2",
		"sep=;\nsn;gpu\na;1,5\n":                          "[sn gpu]; 3 a 1.5",
		"sn,gpu\n\"two\nlines\",1\nb,2\n":                 "[sn gpu]; 2 two\nlines 1; 4 b 2",
		"sn,gpu\na,1.000\nb,5.250\n":                      "[sn gpu]; 2 a 1.000; 3 b 5.250",
		"sn;gpu\na;1.000\nb;2,5\n":                        "[sn gpu]; 2 a 1000; 3 b 2.5",
		"sn;gpu\na;1,000\nb;2.5\n":                        "[sn gpu]; 2 a 1000; 3 b 2.5",
		"sn;gpu\na;1.234.567,5\nb;-1 234\n":               "[sn gpu]; 2 a 1234567.5; 3 b -1234",
		"sn,gpu\na,\"1,234,567\"\nb,1'234.5\n":            "[sn gpu]; 2 a 1234567; 3 b 1234.5",
		"sn;gpu\n10.20.30.40;8e9\n192.168.100.200;x,y":    "[sn gpu]; 2 10.20.30.40 8e9; 3 192.168.100.200 x,y",
		"sn;gpu\na;1.234\n":                               "[sn gpu]; line 2: the number 1.234 is ambiguous: it could mean 1234 or 1.234 " + twice,
		"sn,gpu\na,\"64,000\"\n":                          "[sn gpu]; line 2: the number 64,000 is ambiguous: it could mean 64000 or 64 " + twice,
		"sn;gpu\na;1,5\nb;2.5\nc;1.234\n":                 "[sn gpu]; 2 a 1.5; 3 b 2.5; line 4: the number 1.234 is ambiguous: it could mean 1234 or 1.234 " + twice,
		"sn,gpu\na,1\nTotal,1\n":                          `[sn gpu]; 2 a 1; line 3: the row is a totals row: its first field is "Total" (hint: remove the row, because llmos counts each row separately)`,
		"sn,gpu\na\n":                                     "[sn gpu]; line 2: the row has 1 fields, but the header has 2 (hint: check for a missing separator or a truncated file)",
		"sn,gpu\na,\"1\nb,2\n":                            "[sn gpu]; line 2: the row is not valid CSV: extraneous or missing \" in quoted-field (hint: check for a stray quotation mark)",
		"a;1,5\nb;2\n":                                    "[]; 1 a 1.5; 2 b 2",
		"":                                                "[]",
	} {
		if got := summarizeCSV(text); got != want {
			t.Errorf("reading the CSV text %q produced\n%s\nwant\n%s", text, got, want)
		}
	}
}

// endlessReader is an infinite reader that never closes a quoted field. It counts the bytes read.
type endlessReader struct{ taken int }

func (e *endlessReader) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'x'
	}
	e.taken += len(p)
	return len(p), nil
}

// TestCSVReaderRejectsOversizedRowEarly checks that a row over the size limit is rejected without
// reading the rest of the file.
func TestCSVReaderRejectsOversizedRowEarly(t *testing.T) {
	rest := &endlessReader{}
	s, err := textfile.NewCSVReader(io.MultiReader(strings.NewReader("sn,gpu\na,1\nb,\""), rest), isNodeListHeader)
	if err != nil {
		t.Fatal(err)
	}
	for err == nil {
		_, err = s.NextRow()
	}
	if f := fault.From(err).Fault; f.Line != 3 || !strings.Contains(f.Message, "longer than 65536 bytes") || rest.taken > 1<<20 {
		t.Errorf("NextRow() returned %v after reading %d bytes, want a size error on line 3 within 1 MiB", err, rest.taken)
	}
}

func FuzzSheet(f *testing.F) {
	f.Add("title\nsn;gpu\na;1.234,5\nTotal;3\n")
	f.Add("sn,gpu\n\"a\nb\",1 000\n")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := textfile.NewCSVReader(strings.NewReader(text), isNodeListHeader)
		for err == nil {
			var row []string
			if row, err = s.NextRow(); err != nil {
				break
			}
			if s.Header != nil && len(row) != len(s.Header) {
				t.Fatalf("NextRow() returned %d fields for the header %q, want one per column: %q", len(row), s.Header, row)
			}
			for _, field := range row {
				_, _ = s.NormalizeNumber(field) // any result is acceptable, but it must not panic
			}
		}
		if invalidErr := (*fault.Error)(nil); !errors.Is(err, io.EOF) && !errors.As(err, &invalidErr) {
			t.Fatalf("the CSV reader returned %v, want io.EOF or a *fault.Error", err)
		}
	})
}
