package simulate

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile"
)

// csvReader reads a CSV file row by row and gives access to fields by column name.
type csvReader struct {
	fileName string
	sheet    *textfile.CSVReader
	columns  map[string]int
	header   []string
	row      []string
	line     int // line number of the current row
	rows     int
}

// peekFirstByte returns the first non-space byte of r, and a reader for all of r. No input is
// consumed, so line numbers stay correct.
func peekFirstByte(name string, r io.Reader) (byte, *bufio.Reader, error) {
	rest := bufio.NewReaderSize(r, 2*maxLineBytes)
	head, err := rest.Peek(2 * maxLineBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, nil, wrapReadError(name, err)
	}
	if head = bytes.TrimSpace(head); len(head) == 0 {
		return 0, nil, invalidAtf(name, 1, "", "the file is empty").Hint("the first line must list the column names")
	}
	return head[0], rest, nil
}

func newCSVReader(name string, r io.Reader, known func(header []string) bool) (*csvReader, error) {
	s, err := textfile.NewCSVReader(r, known)
	if err != nil {
		return nil, wrapReadError(name, err)
	}
	t := &csvReader{fileName: name, sheet: s, columns: map[string]int{}, header: s.Header, line: s.Line()}
	if len(t.header) > maxColumns {
		return nil, invalidAtf(name, t.line, "", "the header has %d columns; the limit is %d", len(t.header), maxColumns).
			Hint("check that the file is a job trace")
	}
	for i, h := range t.header {
		if _, twice := t.columns[h]; twice && h != "" {
			return nil, invalidAtf(name, t.line, truncateText(h), "duplicate column name").Hint("give each column a unique name")
		}
		t.columns[h] = i
	}
	return t, nil
}

func (r *csvReader) hasColumns(columns ...string) bool {
	return !slices.ContainsFunc(columns, func(c string) bool { _, ok := r.columns[c]; return !ok })
}

// unknownHeaderError returns the error for a file that has no recognized header row.
func (r *csvReader) unknownHeaderError(hint string) error {
	first, err := r.sheet.NextRow()
	if err != nil && !errors.Is(err, io.EOF) {
		return wrapReadError(r.fileName, err)
	}
	return invalidAtf(r.fileName, max(r.sheet.Line(), 1), "", "the columns %s do not match any known trace format", truncateText(strings.Join(first, ","))).Hint("%s", hint)
}

// requireColumns returns an error if the header lacks any of the columns.
func (r *csvReader) requireColumns(f TraceFormat, columns ...string) error {
	for _, c := range columns {
		if !r.hasColumns(c) {
			return invalidAtf(r.fileName, r.line, c, "this column is missing, but the %s format requires it", f).
				Hint("the file's columns are %s", truncateText(strings.Join(r.header, ",")))
		}
	}
	return nil
}

// nextRow advances to the next row. It returns false at the end of the file.
func (r *csvReader) nextRow() (bool, error) {
	row, err := r.sheet.NextRow()
	if errors.Is(err, io.EOF) {
		return false, nil
	}
	if err != nil {
		return false, wrapReadError(r.fileName, err)
	}
	r.row, r.line = row, r.sheet.Line()
	if r.rows++; r.rows > MaxTraceRows {
		return false, limitErrorf(r.fileName, r.line, "the file has more than %d rows", MaxTraceRows).Hint("split the file into smaller files")
	}
	return true, nil
}

// wrapReadError adds the file name to a read error, and the line number if the error has one.
func wrapReadError(name string, err error) error {
	var inputErr *fault.Error
	if !errors.As(err, &inputErr) {
		return fmt.Errorf("cannot read %s: %w", name, err)
	}
	if inputErr.Fault.Line > 0 {
		name = fmt.Sprintf("%s:%d", name, inputErr.Fault.Line)
	}
	inputErr.Fault.Message = name + ": " + inputErr.Fault.Message
	return inputErr
}

// rawField returns a field of the current row, or "" if the column does not exist.
func (r *csvReader) rawField(column string) string {
	i, ok := r.columns[column]
	if !ok {
		return ""
	}
	return r.row[i]
}

// nameField returns a field that must be valid UTF-8 of at most maxNameBytes. The result is a copy,
// so it does not keep the row in memory.
func (r *csvReader) nameField(column string) (string, error) {
	s := r.rawField(column)
	if len(s) > maxNameBytes || !utf8.ValidString(s) {
		return "", r.fieldErrorf(column, "invalid name %s: must be valid UTF-8 of at most %d bytes", quoteTruncated(s), maxNameBytes)
	}
	return strings.Clone(s), nil
}

func (r *csvReader) fieldErrorf(column, format string, args ...any) *fault.Error {
	return invalidAtf(r.fileName, r.line, column, format, args...)
}

// numericField returns a numeric field, normalized for parsing with strconv.
func (r *csvReader) numericField(column string) (string, error) {
	s, err := r.sheet.NormalizeNumber(r.rawField(column))
	if err != nil {
		inputErr := fault.From(err).Fault
		return "", r.fieldErrorf(column, "%s", inputErr.Message).Hint("%s", inputErr.Hint)
	}
	return s, nil
}

// intField parses a field as an integer from low to high. It also accepts forms such as "1.0".
func (r *csvReader) intField(column string, low, high int64) (int64, error) {
	s, err := r.numericField(column)
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		f, ferr := strconv.ParseFloat(s, 64)
		if ferr != nil || f != math.Trunc(f) || math.Abs(f) > 1<<53 {
			return 0, r.fieldErrorf(column, "%s is not an integer", quoteTruncated(s)).Hint("use decimal digits only")
		}
		n = int64(f)
	}
	if n < low || n > high {
		return 0, r.fieldErrorf(column, "%d is out of range", n).Hint("use a number from %d to %d", low, high)
	}
	return n, nil
}

// secondsFieldAsMillis parses a field in seconds, which must not be negative, and returns
// milliseconds.
func (r *csvReader) secondsFieldAsMillis(column string) (int64, error) {
	s, err := r.numericField(column)
	if err != nil {
		return 0, err
	}
	f, err := strconv.ParseFloat(s, 64)
	if err != nil || math.IsNaN(f) || math.IsInf(f, 0) {
		return 0, r.fieldErrorf(column, "invalid number of seconds %s", quoteTruncated(s)).Hint("use a decimal number, such as 66.0")
	}
	if f < 0 {
		return 0, r.fieldErrorf(column, "invalid number of seconds %s: must not be negative", s).
			Hint("times and durations must be at least 0")
	}
	if f > maxSeconds {
		return 0, r.fieldErrorf(column, "the value of %s seconds is too large", s).Hint("the limit is %d; check that the unit is seconds", int64(maxSeconds))
	}
	return int64(math.Round(f * 1000)), nil
}

func invalidAtf(name string, line int, column, format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s:%d: %s", name, line, fmt.Sprintf(format, args...)).At(column, line)
}

// limitErrorf returns a LIMIT error for a line of a file.
func limitErrorf(name string, line int, format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "%s:%d: %s", name, line, fmt.Sprintf(format, args...)).At("", line)
}

// quoteTruncated shortens and quotes a value for an error message.
func quoteTruncated(s string) string { return strconv.Quote(truncateText(s)) }

func truncateText(s string) string {
	const shown = 80 // bytes
	if len(s) > shown {
		return strings.ToValidUTF8(s[:shown], "") + "..."
	}
	return strings.ToValidUTF8(s, "?")
}
