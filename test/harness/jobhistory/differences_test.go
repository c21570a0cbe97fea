package jobhistory

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestEveryExemptionIsARowOfTheReference(t *testing.T) {
	const (
		file    = "../../../docs/reference/checkpoints.md"
		heading = "Differences from a shared filesystem"
	)
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	_, section, found := strings.Cut(string(text), "# "+heading+"\n")
	if !found {
		t.Fatalf("%s has no heading %q", file, heading)
	}
	section, _, _ = strings.Cut(section, "\n#")
	_, rows, _ := strings.Cut(section, "---|\n")
	var cases []string
	for line := range strings.Lines(rows) {
		row, isRow := strings.CutPrefix(line, "|")
		if !isRow {
			break
		}
		cell, _, _ := strings.Cut(row, "|")
		cases = append(cases, strings.TrimSpace(cell))
	}
	for _, difference := range Differences {
		if !slices.Contains(cases, difference) {
			t.Errorf("the table %q has the rows %q, want a row %q", heading, cases, difference)
		}
	}
}
