package textfile

import (
	"encoding/csv"
	"io"
	"slices"
	"strings"
)

// csvDialect describes the format of a CSV file.
type csvDialect struct {
	separator rune
	titleRows int // rows above the header
	hasHeader bool
	decimal   byte // decimal separator; 0 if unknown, mixedDecimal if inconsistent
}

const mixedDecimal = '?'

// detectDialect infers the dialect from the first rows of a file.
func detectDialect(head string, isHeader func(header []string) bool) csvDialect {
	best, widest := csvDialect{separator: ','}, 0
	var sample [][]string
	for _, separator := range fieldSeparators {
		rows := parseSampleRows(head, separator)
		at := slices.IndexFunc(rows[:min(len(rows), maxTitleRows+1)], func(row []string) bool { return isHeader(normalizeHeader(row)) })
		if at >= 0 {
			best, sample = csvDialect{separator: separator, titleRows: at, hasHeader: true}, rows[at+1:]
			break
		}
		if width := minFieldCount(rows); width > widest {
			best, widest, sample = csvDialect{separator: separator}, width, rows
		}
	}
	for _, row := range sample {
		for _, field := range row {
			switch sign := detectDecimalSeparator(strings.TrimSpace(field)); {
			case sign == 0 || sign == best.decimal:
			case best.decimal == 0:
				best.decimal = sign
			default:
				best.decimal = mixedDecimal
			}
		}
	}
	return best
}

// minFieldCount returns the number of fields in the shortest row.
func minFieldCount(rows [][]string) int {
	fewest := 0
	for i, row := range rows {
		if i == 0 || len(row) < fewest {
			fewest = len(row)
		}
	}
	return fewest
}

// parseSampleRows parses up to sampleRows rows and stops at the first error.
func parseSampleRows(head string, separator rune) (rows [][]string) {
	r := newCSVReader(strings.NewReader(head), separator)
	for len(rows) < sampleRows {
		row, err := r.Read()
		if err != nil {
			break
		}
		rows = append(rows, row)
	}
	return rows
}

func newCSVReader(text io.Reader, separator rune) *csv.Reader {
	r := csv.NewReader(text)
	r.Comma, r.FieldsPerRecord, r.TrimLeadingSpace = separator, -1, separator != '\t'
	return r
}
