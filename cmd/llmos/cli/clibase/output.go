package clibase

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

// OutputFormat is the value of the -o flag: table or json. A command that sets HasWide also accepts
// wide, and a command that sets HasCSV also accepts csv.
type OutputFormat struct{ JSON, Wide, HasWide, CSV, HasCSV bool }

func (f *OutputFormat) choices() (names []string, text string) {
	if f.HasWide {
		return []string{"table", "wide", "json"}, "table, wide or json"
	}
	if f.HasCSV {
		return []string{"table", "csv", "json"}, "table, csv or json"
	}
	return []string{"table", "json"}, "table or json"
}

// String, Set and Type implement pflag.Value.
func (f *OutputFormat) String() string {
	if f.JSON {
		return "json"
	} else if f.Wide {
		return "wide"
	} else if f.CSV {
		return "csv"
	}
	return "table"
}

// Set implements pflag.Value.
func (f *OutputFormat) Set(text string) error {
	if names, list := f.choices(); !slices.Contains(names, text) {
		return errors.New("the format must be " + list)
	}
	f.JSON, f.Wide, f.CSV = text == "json", text == "wide", text == "csv"
	return nil
}

// Type implements pflag.Value.
func (f *OutputFormat) Type() string { return "FORMAT" }

// AddFlag adds the flag -o to cmd.
func (f *OutputFormat) AddFlag(cmd *cobra.Command) {
	names, list := f.choices()
	cmd.Flags().VarP(f, "output", "o", "print the output in this `FORMAT`: "+list)
	_ = cmd.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(names, cobra.ShellCompDirectiveNoFileComp))
}

// PrintResult prints m as JSON if -o json is set, and otherwise calls table. The JSON uses the
// field names of the .proto files.
func (a *App) PrintResult(f *OutputFormat, m proto.Message, table func()) error {
	if !f.JSON {
		table()
		return nil
	}
	return a.PrintJSON(m)
}

// PrintJSON prints m with the field names of the .proto files.
func (a *App) PrintJSON(m proto.Message) error {
	raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return fmt.Errorf("cannot encode the response as JSON: %w", err)
	}
	a.PrintData("%s\n", raw)
	return nil
}

// TableCell is the text of one table cell and an optional color.
type TableCell struct {
	Text  string
	Color string
}

// Table is a text table with a header row. Columns are separated by two spaces.
type Table struct {
	Header          []string
	RightAligned    map[int]bool // by column index
	OptionalColumns []int        // dropped in this order while the table is too wide
	TruncateNames   bool         // shorten long names in the first column in the middle
	Rows            [][]TableCell
}

// AddRow appends a row.
func (t *Table) AddRow(cells ...TableCell) { t.Rows = append(t.Rows, cells) }

// PlainCell returns a cell without a color.
func PlainCell(text string) TableCell { return TableCell{Text: text} }

// Render formats the table. Lines are limited to width columns, or unlimited if width is 0.
func (t *Table) Render(width int, tint Colorizer) string {
	rows := make([][]TableCell, 1, 1+len(t.Rows))
	for _, h := range t.Header {
		rows[0] = append(rows[0], TableCell{h, StyleFaint})
	}
	rows = append(rows, t.Rows...)
	return display.Table{Rows: len(rows), Columns: len(t.Header), RightAligned: t.RightAligned, OptionalColumns: t.OptionalColumns, TruncateNames: t.TruncateNames,
		Text:     func(row, column int) string { return rows[row][column].Text },
		Colorize: func(row, column int, text string) string { return tint.Colorize(rows[row][column].Color, text) }}.Render(width)
}

// PrintTable prints a table. On a terminal, the table is limited to the terminal width and
// MaxOutputWidth. Other output is not truncated.
func (a *App) PrintTable(t *Table) {
	width := 0
	if a.OutTTY {
		width = min(a.TerminalWidth(), MaxOutputWidth)
		if t.TruncateNames { // long names may use the full terminal width
			width = a.TerminalWidth()
		}
	}
	a.PrintData("%s", a.RenderTable(t, width))
}

// RenderTable formats a table for standard output. Only a WHY column holds messages, which can suggest
// commands. The other columns hold data.
func (a *App) RenderTable(t *Table, width int) string {
	shown := *t
	if why := slices.IndexFunc(t.Header, func(h string) bool { return strings.HasPrefix(h, "WHY") }); why >= 0 && len(a.ClusterFlags) > 0 {
		shown.Rows = nil
		for _, row := range t.Rows {
			row = slices.Clone(row)
			// The user who stopped a job wrote its reason.
			isCancelled := slices.ContainsFunc(row, func(c TableCell) bool { return c.Text == "cancelled" })
			if why < len(row) && !isCancelled {
				row[why].Text = a.AddClusterFlags(row[why].Text)
			}
			shown.AddRow(row...)
		}
	}
	return shown.Render(width, a.StdoutColorizer())
}

// TruncateText and SanitizeLine prepare text for one line of a terminal.
var TruncateText, SanitizeLine = display.Truncate, display.SanitizeLine

// PrintWarnings prints a server's warnings to standard error.
func (a *App) PrintWarnings(warnings []string) {
	for _, warning := range warnings {
		a.Eprintf("warning: %s\n", warning)
	}
}

// PrintJSONValue is like PrintJSON for a value that is no protobuf message.
func (a *App) PrintJSONValue(value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	a.PrintData("%s\n", text)
	return nil
}
