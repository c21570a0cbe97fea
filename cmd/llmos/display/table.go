package display

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

const columnGap = "  "

// Column widths for a table that does not fit. Optional columns are dropped to keep the preferred
// width of the last column. Names are shortened first to the preferred width and then to the
// minimum.
const (
	preferredLastColumnWidth = 12
	minLastColumnWidth       = 8 // applies even if the line then overflows
	preferredNameWidth       = 28
	minNameWidth             = 14
	nameSuffixLength         = 6 // kept after the ellipsis; includes the number in a job ID
)

// Table describes a text table. Row 0 is the header.
type Table struct {
	Rows, Columns   int
	Text            func(row, column int) string
	Colorize        func(row, column int, text string) string // applied after truncation
	RightAligned    map[int]bool                              // by column index
	OptionalColumns []int                                     // dropped in this order while the table is too wide
	TruncateNames   bool                                      // shorten long names in the first column in the middle
}

// Render formats the table. The last column is truncated so that lines fit in width columns. A
// width of 0 means unlimited.
func (t Table) Render(width int) string {
	widths := t.columnWidths(width)
	var b strings.Builder
	for row := range t.Rows {
		b.WriteString(t.renderRow(row, widths, width))
		b.WriteByte('\n')
	}
	return b.String()
}

// columnWidths returns the width of each column, or -1 for a dropped column.
func (t Table) columnWidths(width int) []int {
	widths, all := make([]int, t.Columns), 0
	for i := range widths {
		for row := range t.Rows {
			widths[i] = max(widths[i], utf8.RuneCountInString(t.Text(row, i)))
		}
		all += widths[i] + len(columnGap)
	}
	last := widths[len(widths)-1]
	all += min(last, preferredLastColumnWidth) - last - len(columnGap)
	cut := func(minWidth int) {
		if over := min(all-width, widths[0]-minWidth); t.TruncateNames && width > 0 && over > 0 {
			widths[0], all = widths[0]-over, all-over
		}
	}
	cut(preferredNameWidth)
	for k, i := range t.OptionalColumns {
		if k == len(t.OptionalColumns)-1 { // shorten names before dropping the last optional column
			cut(minNameWidth)
		}
		if width > 0 && all > width {
			all -= widths[i] + len(columnGap)
			widths[i] = -1
		}
	}
	cut(minNameWidth)
	return widths
}

func (t Table) renderRow(row int, widths []int, width int) string {
	var b strings.Builder
	used := 0
	for i, columnWidth := range widths {
		if columnWidth < 0 {
			continue
		}
		text := SanitizeLine(t.Text(row, i))
		if i == 0 && t.TruncateNames {
			text = truncateMiddle(text, columnWidth)
		}
		pad := strings.Repeat(" ", max(columnWidth-utf8.RuneCountInString(text), 0))
		last := i == len(widths)-1
		if last && width > 0 {
			text = Truncate(text, max(width-used, minLastColumnWidth))
		}
		switch text = t.Colorize(row, i, text); {
		case t.RightAligned[i]:
			b.WriteString(pad + text)
		case last:
			b.WriteString(text)
		default:
			b.WriteString(text + pad)
		}
		if !last {
			b.WriteString(columnGap)
		}
		used += columnWidth + len(columnGap)
	}
	return strings.TrimRight(b.String(), " ")
}

// truncateMiddle shortens text to maxRunes by replacing the middle with an ellipsis.
func truncateMiddle(text string, maxRunes int) string {
	runes := []rune(text)
	if len(runes) <= maxRunes {
		return text
	}
	return string(runes[:maxRunes-nameSuffixLength-1]) + "…" + string(runes[len(runes)-nameSuffixLength:])
}

// Truncate shortens text to at most maxRunes. Shortened text ends with an ellipsis.
func Truncate(text string, maxRunes int) string {
	if utf8.RuneCountInString(text) <= maxRunes {
		return text
	}
	runes := []rune(text)
	return strings.TrimRight(string(runes[:max(maxRunes-1, 0)]), " ") + "…"
}

// SanitizeLine replaces tabs and line breaks with spaces and removes other control characters
// (C0, DEL and C1), so that untrusted text cannot move the cursor.
func SanitizeLine(text string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' || r == '\r' {
			return ' '
		}
		if unicode.IsControl(r) {
			return -1
		}
		return r
	}, text)
}
