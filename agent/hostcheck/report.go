package hostcheck

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"llmos/proto/util/humanize"
)

// minMessageWidth is the minimum width of the message column, however narrow the terminal.
const minMessageWidth = 30

// severityColors holds the ANSI color code of each Severity.
var severityColors = map[Severity]string{OK: "32", Warning: "33", Failure: "31"}

// WriteReport prints the findings, either as one JSON object or as a table followed by a summary
// line. Messages wrap at width. Each remedy is on its own line and is not wrapped, so that users
// can copy it.
func WriteReport(w io.Writer, list []Finding, asJSON bool, width int, colored bool) error {
	if asJSON {
		return json.NewEncoder(w).Encode(map[string]any{"ready": IsReady(list), "findings": list})
	}
	_, err := io.WriteString(w, formatFindings(list, width, colored))
	return err
}

// displayName returns the name of a finding for people. Programs match the names in the JSON, so those never change.
func displayName(f Finding) string {
	if f.Name == "data folder" {
		return "data directory"
	}
	return f.Name
}

func formatFindings(list []Finding, width int, colored bool) string {
	states, names := 0, 0
	for _, f := range list {
		states, names = max(states, len(f.Severity)), max(names, len(displayName(f)))
	}
	var b strings.Builder
	indent := strings.Repeat(" ", states+names+4)
	for _, f := range list {
		state := string(f.Severity)
		if colored {
			state = "\x1b[" + severityColors[f.Severity] + "m" + state + "\x1b[0m"
		}
		fmt.Fprintf(&b, "%s%s  %-*s  %s\n", state, strings.Repeat(" ", states-len(f.Severity)), names, displayName(f),
			strings.Join(wrapText(f.Message, max(width-len(indent), minMessageWidth)), "\n"+indent))
		if f.Remedy != "" {
			fmt.Fprintf(&b, "%s-> %s\n", indent, f.Remedy)
		}
	}
	return b.String() + "\n" + summaryLine(list) + "\n"
}

func summaryLine(list []Finding) string {
	of := map[Severity]int{}
	for _, f := range list {
		of[f.Severity]++
	}
	text := "Ready for jobs."
	if n := of[Failure]; n > 0 {
		text = fmt.Sprintf("Not ready for jobs: %s.", humanize.Plural(n, "fault"))
	}
	if n := of[Warning]; n > 0 {
		text += fmt.Sprintf(" %s: jobs can run, but with reduced performance, capacity or security.", humanize.Plural(n, "warning"))
	}
	return text
}

// wrapText splits text at spaces into lines of at most width characters. A longer word gets its own
// line.
func wrapText(text string, width int) (lines []string) {
	line := ""
	for _, word := range strings.Fields(text) {
		if line != "" && utf8.RuneCountInString(line+" "+word) > width {
			lines, line = append(lines, line), ""
		}
		line = strings.TrimSpace(line + " " + word)
	}
	return append(lines, line)
}
