package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/display"
)

// outputFormat is the value of the -o flag: table or json. A command that sets hasWide also accepts
// wide, and a command that sets hasCSV also accepts csv.
type outputFormat struct{ json, wide, hasWide, csv, hasCSV bool }

func (f *outputFormat) choices() (names []string, text string) {
	if f.hasWide {
		return []string{"table", "wide", "json"}, "table, wide or json"
	}
	if f.hasCSV {
		return []string{"table", "csv", "json"}, "table, csv or json"
	}
	return []string{"table", "json"}, "table or json"
}

// String, Set and Type implement pflag.Value.
func (f *outputFormat) String() string {
	if f.json {
		return "json"
	} else if f.wide {
		return "wide"
	} else if f.csv {
		return "csv"
	}
	return "table"
}

func (f *outputFormat) Set(text string) error {
	if names, list := f.choices(); !slices.Contains(names, text) {
		return errors.New("the format must be " + list)
	}
	f.json, f.wide, f.csv = text == "json", text == "wide", text == "csv"
	return nil
}

func (f *outputFormat) Type() string { return "FORMAT" }

func (f *outputFormat) addFlag(cmd *cobra.Command) {
	names, list := f.choices()
	cmd.Flags().VarP(f, "output", "o", "print the output in this `FORMAT`: "+list)
	_ = cmd.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(names, cobra.ShellCompDirectiveNoFileComp))
}

// printResult prints m as JSON if -o json is set, and otherwise calls table. The JSON uses the
// field names of the .proto files.
func (a *app) printResult(f *outputFormat, m proto.Message, table func()) error {
	if !f.json {
		table()
		return nil
	}
	return a.printJSON(m)
}

func (a *app) printJSON(m proto.Message) error {
	raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return fmt.Errorf("cannot encode the response as JSON: %w", err)
	}
	a.printData("%s\n", raw)
	return nil
}

// tableCell is the text of one table cell and an optional color.
type tableCell struct {
	text  string
	color string
}

// table is a text table with a header row. Columns are separated by two spaces.
type table struct {
	header          []string
	rightAligned    map[int]bool // by column index
	optionalColumns []int        // dropped in this order while the table is too wide
	truncateNames   bool         // shorten long names in the first column in the middle
	rows            [][]tableCell
}

func (t *table) addRow(cells ...tableCell) { t.rows = append(t.rows, cells) }

func plainCell(text string) tableCell { return tableCell{text: text} }

// render formats the table. Lines are limited to width columns, or unlimited if width is 0.
func (t *table) render(width int, tint colorizer) string {
	rows := make([][]tableCell, 1, 1+len(t.rows))
	for _, h := range t.header {
		rows[0] = append(rows[0], tableCell{h, styleFaint})
	}
	rows = append(rows, t.rows...)
	return display.Table{Rows: len(rows), Columns: len(t.header), RightAligned: t.rightAligned, OptionalColumns: t.optionalColumns, TruncateNames: t.truncateNames,
		Text:     func(row, column int) string { return rows[row][column].text },
		Colorize: func(row, column int, text string) string { return tint.colorize(rows[row][column].color, text) }}.Render(width)
}

// printTable prints a table. On a terminal, the table is limited to the terminal width and
// maxOutputWidth. Other output is not truncated.
func (a *app) printTable(t *table) {
	width := 0
	if a.outTTY {
		width = min(a.terminalWidth(), maxOutputWidth)
		if t.truncateNames { // long names may use the full terminal width
			width = a.terminalWidth()
		}
	}
	a.printData("%s", a.renderTable(t, width))
}

// renderTable formats a table for standard output. Only a WHY column holds messages, which can suggest
// commands. The other columns hold data.
func (a *app) renderTable(t *table, width int) string {
	shown := *t
	if why := slices.IndexFunc(t.header, func(h string) bool { return strings.HasPrefix(h, "WHY") }); why >= 0 && len(a.clusterFlags) > 0 {
		shown.rows = nil
		for _, row := range t.rows {
			row = slices.Clone(row)
			// The user who stopped a job wrote its reason.
			isCancelled := slices.ContainsFunc(row, func(c tableCell) bool { return c.text == "cancelled" })
			if why < len(row) && !isCancelled {
				row[why].text = a.addClusterFlags(row[why].text)
			}
			shown.addRow(row...)
		}
	}
	return shown.render(width, a.stdoutColorizer())
}

var truncateText, sanitizeLine = display.Truncate, display.SanitizeLine

// printWarnings prints a server's warnings to standard error.
func (a *app) printWarnings(warnings []string) {
	for _, warning := range warnings {
		a.eprintf("warning: %s\n", warning)
	}
}

// printJSONValue is like printJSON for a value that is no protobuf message.
func (a *app) printJSONValue(value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	a.printData("%s\n", text)
	return nil
}
