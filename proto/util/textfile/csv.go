package textfile

import (
	"bufio"
	"encoding/csv"
	"errors"
	"io"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file reads CSV files as spreadsheets and programs save them. It handles different field
// separators, title rows above the header, empty rows and decimal commas. Ambiguous values are
// rejected, never guessed.

const (
	sampleBytes     = 128 << 10 // read ahead to detect the dialect
	sampleRows      = 50        // rows examined to detect the dialect
	maxTitleRows    = 20        // rows allowed above the header
	maxRowBytes     = 64 << 10
	fieldSeparators = ",;\t|"
)

// CSVReader reads a CSV file row by row.
type CSVReader struct {
	Header []string // lowercase, with _ between words; nil if there is no header
	// DataLabels lists first fields that NextRow accepts although they usually mark a totals row.
	DataLabels []string

	rows    *csv.Reader
	limiter *rowLimitReader
	line    int
	decimal byte // see csvDialect.decimal
	comma   bool // the field separator is a comma
}

// NewCSVReader detects the dialect of text and reads up to the header. text must be normalized, as
// by NewReader. isHeader reports whether a row, normalized like Header, is the header. If no row
// matches, all rows are data. An error is either a read error or a *fault.Error with a line number.
func NewCSVReader(text io.Reader, isHeader func(header []string) bool) (*CSVReader, error) {
	buffered := bufio.NewReaderSize(text, sampleBytes)
	head, err := buffered.Peek(sampleBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	form := detectDialect(string(head), isHeader)
	s := &CSVReader{limiter: &rowLimitReader{src: buffered}, decimal: form.decimal, comma: form.separator == ','}
	s.rows = newCSVReader(s.limiter, form.separator)
	s.rows.ReuseRecord = true
	for range form.titleRows {
		if _, err := s.readRow(); err != nil {
			return nil, err
		}
	}
	if form.hasHeader {
		row, err := s.readRow()
		if err != nil {
			return nil, err
		}
		s.Header = normalizeHeader(row)
	}
	return s, nil
}

// NextRow returns the next nonempty row, or io.EOF after the last row. The slice is valid until the
// next call. If there is a header, every row has the same number of fields as the header.
func (r *CSVReader) NextRow() ([]string, error) {
	for {
		row, err := r.readRow()
		if err != nil {
			return nil, err
		}
		for i := range row {
			row[i] = strings.TrimSpace(row[i])
		}
		if !slices.ContainsFunc(row, func(field string) bool { return field != "" }) {
			continue
		}
		if isTotalRow(row) && !slices.Contains(r.DataLabels, row[0]) {
			return nil, invalidLineError(r.line, "the row is a totals row: its first field is %s", fault.Quoted(row[0])).Hint("remove the row, because llmos counts each row separately")
		}
		if r.Header == nil {
			return row, nil
		}
		for len(row) > len(r.Header) && row[len(row)-1] == "" { // spreadsheets add trailing separators
			row = row[:len(row)-1]
		}
		if len(row) != len(r.Header) {
			return nil, invalidLineError(r.line, "the row has %d fields, but the header has %d", len(row), len(r.Header)).
				Hint("check for a missing separator or a truncated file")
		}
		return row, nil
	}
}

// IsHeader reports whether row has the same names as the header.
func (r *CSVReader) IsHeader(row []string) bool { return slices.Equal(normalizeHeader(row), r.Header) }

// UsesDecimalComma reports whether the file's numbers have decimal commas. The result is false for
// a comma-separated file, in which a quoted field such as "1,2" can also be a list.
func (r *CSVReader) UsesDecimalComma() bool { return r.decimal == ',' && !r.comma }

// Line returns the line number on which the current row starts.
func (r *CSVReader) Line() int { return r.line }

func (r *CSVReader) readRow() ([]string, error) {
	r.limiter.bytesRead = 0
	row, err := r.rows.Read()
	var syntax *csv.ParseError
	switch {
	case err == nil:
		r.line, _ = r.rows.FieldPos(0)
		return row, nil
	case errors.Is(err, errRowTooLong):
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the row is longer than %d bytes", maxRowBytes).At("", r.line+1).
			Hint("check for an unclosed quotation mark")
	case errors.As(err, &syntax):
		return nil, invalidLineError(syntax.StartLine, "the row is not valid CSV: %v", syntax.Err).Hint("check for a stray quotation mark")
	}
	return nil, err
}

// totalRowLabels lists the first-column labels that mark a spreadsheet's total row.
var totalRowLabels = []string{"total", "totals", "total:", "grand total", "subtotal", "sub-total", "sum", "sum:", "summe", "gesamt", "gesamtsumme", "somme", "totale"}

func isTotalRow(row []string) bool { return slices.Contains(totalRowLabels, strings.ToLower(row[0])) }

var headerReplacer = strings.NewReplacer(" ", "_", "-", "_")

// normalizeHeader lowercases the column names, joins words with "_", and drops trailing empty
// columns.
func normalizeHeader(row []string) []string {
	var out []string
	for _, name := range row {
		out = append(out, headerReplacer.Replace(strings.ToLower(strings.TrimSpace(name))))
	}
	for len(out) > 1 && out[len(out)-1] == "" {
		out = out[:len(out)-1]
	}
	return out
}

var errRowTooLong = errors.New("the row is too long")

// rowLimitReader fails if one row exceeds maxRowBytes. Without a limit, the CSV parser would buffer
// the whole row.
type rowLimitReader struct {
	src       io.Reader
	bytesRead int // in the current row
}

func (r *rowLimitReader) Read(p []byte) (int, error) {
	if r.bytesRead > maxRowBytes {
		return 0, errRowTooLong
	}
	n, err := r.src.Read(p)
	r.bytesRead += n
	return n, err
}
