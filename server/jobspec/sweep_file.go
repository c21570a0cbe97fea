package jobspec

import (
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
	"llmos/proto/util/textfile"
)

// This file reads a parameter file: a CSV file with a header of parameter names and one row per
// run. Any text can be a value, so a note or a title could pass for a run. The reader therefore
// rejects every row that is incomplete.

const (
	headerHint    = "the first row must name the parameters, such as lr,batch_size"
	csvSeparators = ",;\t|"
)

var (
	separatorLinePattern    = lazyregexp.New(`^"?sep=.?"?$`) // Excel reads the separator from such a line
	spreadsheetErrorPattern = lazyregexp.New(`^(#(N/A|[A-Z/0]+[!?])|#{3,})$`)
)

// ParseParameterFile returns the columns of a parameter file. An error is a *fault.Error.
func ParseParameterFile(src []byte) ([]*pb.SweepParameter, error) {
	text, err := textfile.Normalize(src)
	if err != nil {
		return nil, err
	}
	header, err := findParameterHeader(string(text))
	if err != nil {
		return nil, err
	}
	table, err := textfile.NewCSVReader(strings.NewReader(string(text)), func(row []string) bool { return slices.Equal(row, header) })
	if err != nil {
		return nil, err
	}
	if table.Header == nil {
		return nil, invalidf("the file has too many lines above the header").Hint(headerHint)
	}
	table.DataLabels = []string{"sum"} // as in the values "sum" and "mean" of a reduction
	columns := make([]*pb.SweepParameter, len(header))
	for i, name := range header {
		columns[i] = &pb.SweepParameter{Name: name}
	}
	for {
		row, err := table.NextRow()
		switch {
		case errors.Is(err, io.EOF) && len(columns[0].Values) == 0:
			return nil, invalidf("the file has a header but no runs").Hint("add one row of values for each run")
		case errors.Is(err, io.EOF):
			return columns, checkUnitsRow(columns)
		case err != nil && len(header) == 1 && len(columns[0].Values) == 0:
			return nil, fault.From(err).Hint("%s; remove a title above that row", headerHint)
		case err != nil:
			return nil, err
		}
		if err := appendParameterRow(columns, table, row); err != nil {
			return nil, err.At("", table.Line())
		}
	}
}

// findParameterHeader returns the names in the first row that is not empty, a comment or a title.
// A spreadsheet saves a title as one cell that is followed by empty cells.
func findParameterHeader(text string) ([]string, error) {
	number := 0
	var single []string // a row with one name is a title only if a wider row follows
	for line := range strings.Lines(text) {
		number++
		line = strings.TrimSuffix(line, "\n")
		if strings.Trim(line, csvSeparators+` "`) == "" || strings.HasPrefix(line, "# ") || separatorLinePattern().MatchString(line) {
			continue
		}
		names := splitHeaderLine(line)
		err := checkHeader(names)
		isPadded := strings.TrimRight(line, csvSeparators) != line
		switch {
		case len(names) == 1 && isPadded:
			if single == nil && err == nil {
				single = names
			}
		case err != nil:
			return nil, err.At("", number)
		default:
			return names, nil
		}
	}
	if single == nil {
		return nil, invalidf("the file has no header").Hint(headerHint)
	}
	return single, nil
}

// splitHeaderLine returns the normalized cells of line for the separator that gives the most cells.
func splitHeaderLine(line string) (names []string) {
	// The reader tries every separator. The cells matter here, and the reader's result does not.
	_, _ = textfile.NewCSVReader(strings.NewReader(line), func(row []string) bool {
		if len(row) > len(names) || len(row) == 1 && len(names) == 1 && len(row[0]) < len(names[0]) {
			names = row
		}
		return false
	})
	return names
}

func checkHeader(names []string) *fault.Error {
	if len(names) == 0 {
		return invalidf("the header is not valid CSV").Hint("check for a stray quotation mark, or a line break in a name")
	}
	if len(names) > maxSweepParameters {
		return tooManyParametersError(len(names))
	}
	for i, name := range names {
		switch err := checkParameterName(name); {
		case name == "":
			return invalidf("column %d has no name", i+1).Hint("name the column, or delete the column")
		case err != nil:
			return err.Hint("%s; %s", headerHint, parameterNameHint)
		case slices.Contains(names[:i], name):
			return invalidf("two columns have the name %s", quoteInput(name)).Hint("rename or delete one column")
		}
	}
	return nil
}

func appendParameterRow(columns []*pb.SweepParameter, table *textfile.CSVReader, row []string) *fault.Error {
	if len(columns[0].Values) == limits.ArraySize {
		return invalidf("the file has more than %d runs", limits.ArraySize).Hint("split the file into several sweeps")
	}
	if table.IsHeader(row) {
		return invalidf("the row repeats the header").Hint("remove the row")
	}
	for i, cell := range row {
		value, err := parseParameterCell(table, columns[i].Name, cell)
		if err != nil {
			return err
		}
		columns[i].Values = append(columns[i].Values, value)
	}
	return nil
}

// checkUnitsRow rejects a first row that has text in every column that is otherwise numeric. One
// such column is not enough evidence, because a value such as "auto" is common.
func checkUnitsRow(columns []*pb.SweepParameter) error {
	isText := func(value string) bool {
		_, err := strconv.ParseFloat(value, 64)
		return err != nil
	}
	numeric := 0
	for _, p := range columns {
		if len(p.Values) < 3 || slices.ContainsFunc(p.Values[1:], isText) {
			continue
		}
		if !isText(p.Values[0]) {
			return nil
		}
		numeric++
	}
	if numeric < 2 {
		return nil
	}
	return invalidf("the row below the header looks like a row of units: it has text where all other rows have numbers").Hint("remove the row; if the row is a run, move it to the end")
}

// parseParameterCell returns the text of a cell. The text changes only for a number in a file that
// uses decimal commas throughout, because programs expect a decimal point.
func parseParameterCell(table *textfile.CSVReader, column, cell string) (string, *fault.Error) {
	number, err := table.NormalizeNumber(cell)
	switch {
	case cell == "":
		return "", invalidf("the row has no value for %s", column).Hint("fill in the cell, or remove the row if it is a note")
	case spreadsheetErrorPattern().MatchString(cell):
		return "", invalidf("the value of %s is the spreadsheet error %s", column, cell).Hint("correct the cell, and save the file again")
	case err != nil, number != cell && !table.UsesDecimalComma():
		return "", invalidf("the value %s of %s is ambiguous: it could be a list, or a number with a decimal comma or a thousands separator", quoteInput(cell), column).
			Hint("write a number as 0.5 or 1000, and a list as [64,128]")
	}
	return number, nil
}
