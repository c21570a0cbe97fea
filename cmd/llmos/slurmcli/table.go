package slurmcli

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"llmos/proto/slurm"
)

// This file implements the --format and --Format options of squeue and sinfo.

// field is a value that a table can show for each row of type R.
type field[R any] struct {
	letter byte   // in --format; 0 if there is none
	name   string // in --Format, in lower case
	header string
	value  func(R) string
}

type column[R any] struct {
	*field[R]
	width  int // 0 means as wide as each value
	right  bool
	suffix string
}

type table[R any] struct {
	prefix  string
	columns []column[R]
}

const (
	defaultLongWidth = 20
	maxColumnWidth   = 10_000
)

// cutWidth parses the [.][WIDTH] at the start of text.
func cutWidth(text string) (width int, right bool, rest string) {
	text, right = strings.CutPrefix(text, ".")
	rest = strings.TrimLeft(text, "0123456789")
	width, _ = strconv.Atoi(text[:len(text)-len(rest)]) // 0 if there is no width
	return min(width, maxColumnWidth), right, rest
}

// parseFormat parses a format such as "%.18i %j".
func parseFormat[R any](format string, fields []field[R]) (t table[R], _ error) {
	if format == "%all" {
		for i := range fields {
			if fields[i].letter != 0 {
				t.columns = append(t.columns, column[R]{field: &fields[i], suffix: "|"})
			}
		}
		t.columns[len(t.columns)-1].suffix = ""
		return t, nil
	}
	parts := strings.Split(format, "%")
	t.prefix = parts[0]
	for _, part := range parts[1:] {
		width, right, rest := cutWidth(part)
		i := slices.IndexFunc(fields, func(f field[R]) bool { return rest != "" && f.letter == rest[0] })
		if i < 0 {
			return t, fmt.Errorf("llmos does not support the format specification %%%.1s", rest)
		}
		t.columns = append(t.columns, column[R]{&fields[i], width, right, rest[1:]})
	}
	return t, nil
}

// parseLongFormat parses a format such as "jobid:12,name".
func parseLongFormat[R any](format string, fields []field[R]) (t table[R], _ error) {
	for item := range strings.SplitSeq(format, ",") {
		name, size, hasSize := strings.Cut(item, ":")
		i := slices.IndexFunc(fields, func(f field[R]) bool { return strings.EqualFold(f.name, strings.TrimSpace(name)) })
		if i < 0 {
			return t, fmt.Errorf("llmos does not support the format specification %s", name)
		}
		c := column[R]{field: &fields[i], width: defaultLongWidth}
		if hasSize {
			c.width, c.right, c.suffix = cutWidth(size)
		}
		t.columns = append(t.columns, c)
	}
	return t, nil
}

// chooseTable returns the table for --Format, --format or the default format.
func chooseTable[R any](c *command, defaultFormat string, fields []field[R]) (table[R], error) {
	if c.options.Has("Format") && !c.options.Has("format") {
		return parseLongFormat(c.options["Format"], fields)
	}
	return parseFormat(cmp.Or(c.options["format"], defaultFormat), fields)
}

// pad fits text to a width. It never splits a character.
func pad(text string, width int, right bool) string {
	if width == 0 {
		return text
	}
	for len(text) > width {
		_, size := utf8.DecodeLastRuneInString(text)
		text = text[:len(text)-size]
	}
	if right {
		return strings.Repeat(" ", width-len(text)) + text
	}
	return text + strings.Repeat(" ", width-len(text))
}

// fit returns the text of a cell. As in Slurm, a right-aligned duration is never cut, and a left-aligned
// "(null)" is omitted from a column that is too narrow for it.
func (c column[R]) fit(text string) string {
	switch isTooLong := c.width > 0 && len(text) > c.width; {
	case isTooLong && !c.right && text == "(null)":
		text = ""
	case isTooLong && c.right && strings.HasPrefix(c.header, "TIME") && text != c.header:
		return text
	}
	return pad(safeField(text), c.width, c.right)
}

var lineBreaksToSpaces = strings.NewReplacer("\n", " ", "\r", " ")

// safeField keeps a user's text from adding rows to a table and from controlling a terminal. The
// commands filter fields instead of their whole output, because the caller's own format and
// delimiter can contain control characters.
func safeField(text string) string { return slurm.Printable(lineBreaksToSpaces.Replace(text)) }

func (t table[R]) print(c *command, rows []R) {
	printLine := func(value func(column[R]) string) {
		_, _ = c.out.WriteString(t.prefix) // Flush reports the error
		for _, col := range t.columns {
			_, _ = c.out.WriteString(col.fit(value(col)))
			_, _ = c.out.WriteString(col.suffix)
		}
		_ = c.out.WriteByte('\n')
	}
	if !c.options.Has("noheader") {
		printLine(func(col column[R]) string { return col.header })
	}
	for _, row := range rows {
		printLine(func(col column[R]) string { return col.value(row) })
	}
}

// sortRows applies --sort, such as "P,-i". Numbers within values are compared as numbers.
func sortRows[R any](rows []R, order string, fields []field[R]) error {
	for _, key := range slices.Backward(strings.FieldsFunc(order, func(r rune) bool { return r == ',' })) {
		name, sign := strings.TrimLeft(key, "+-#"), 1
		if strings.HasPrefix(key, "-") {
			sign = -1
		}
		i := slices.IndexFunc(fields, func(f field[R]) bool { return name == string(f.letter) || strings.EqualFold(name, f.name) })
		if i < 0 {
			return fmt.Errorf("llmos does not support the sort specification %s", key)
		}
		slices.SortStableFunc(rows, func(a, b R) int { return sign * compareNaturally(fields[i].value(a), fields[i].value(b)) })
	}
	return nil
}

func compareNaturally(a, b string) int {
	const digits = "0123456789"
	if strings.Trim(a+b, digits+":-") == "" && strings.Contains(a, ":") { // a longer duration has more fields
		return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b))
	}
	for a != "" && b != "" {
		n, m := len(a)-len(strings.TrimLeft(a, digits)), len(b)-len(strings.TrimLeft(b, digits))
		if n == 0 || m == 0 {
			n, m = 1, 1
		}
		if order := cmp.Or(cmp.Compare(n, m), cmp.Compare(a[:n], b[:m])); order != 0 {
			return order
		}
		a, b = a[n:], b[m:]
	}
	return cmp.Compare(a, b)
}
