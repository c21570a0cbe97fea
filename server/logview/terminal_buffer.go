package logview

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

const (
	maxLineLength  = 64 << 10 // glyphs buffered before an unterminated line is emitted
	maxRedrawRows  = 64       // rows that can still be redrawn; enough for nested progress bars
	maxEscapeBytes = 256      // length of one escape sequence
)

// terminalRow is an output line that may still change.
type terminalRow struct {
	glyphs       []string // one character each, preceded by its color codes
	tail         string   // text after the last glyph: color codes, or a whole plain line
	overwritten  bool     // the row was redrawn in place, like a progress bar
	createdTick  int      // tick in which the row was created
	modifiedTick int      // tick in which the row last changed or was ended by a newline
	printed      string   // the text that appendRenderer has already printed
}

func (r *terminalRow) text() string {
	text := strings.Join(r.glyphs, "") + r.tail
	if r.overwritten {
		return strings.TrimRight(text, " ") // progress bars erase old text with spaces
	}
	return text
}

// terminalBuffer emulates a terminal for the last few lines of one stream. A carriage return
// rewrites a line, and nested progress bars move the cursor up to earlier lines. A row is emitted
// and removed once it is unlikely to change.
type terminalBuffer struct {
	rows            []*terminalRow
	cursorRow       int    // index into rows
	cursorColumn    int    // index into the row's glyphs
	overwriting     bool   // the cursor moved back, so new text overwrites the row
	usesCursorMoves bool   // the stream has used escape sequences other than colors
	style           string // color codes for the next glyph
	incomplete      []byte // start of a character or escape sequence that is split across writes
}

// write processes output from the stream. It calls done for each finished row, with ended set if
// the row had a newline.
func (b *terminalBuffer) write(data []byte, tick int, done func(r *terminalRow, ended bool) error) error {
	if len(b.incomplete) > 0 {
		data, b.incomplete = append(b.incomplete, data...), nil
	}
	for len(data) > 0 {
		if len(b.rows) == 0 {
			if end := bytes.IndexByte(data, '\n'); end >= 0 && isPlainLine(data[:end]) {
				if err := done(&terminalRow{tail: b.style + string(data[:end])}, true); err != nil {
					return err
				}
				b.style, data = "", data[end+1:]
				continue
			}
			b.rows, b.cursorRow, b.cursorColumn, b.overwriting = []*terminalRow{{createdTick: tick}}, 0, 0, false
		}
		if !b.usesCursorMoves && data[0] != '\r' && data[0] != '\x1b' {
			if err := b.emitRowsAboveCursor(done); err != nil {
				return err
			}
		}
		n := b.consumeToken(data, tick)
		if n == 0 {
			b.incomplete = bytes.Clone(data)
			return nil
		}
		data = data[n:]
		if err := b.emitStableRows(tick, done); err != nil {
			return err
		}
	}
	return nil
}

// isPlainLine reports whether line can be printed without emulation, because it has no cursor
// movement.
func isPlainLine(line []byte) bool {
	line = bytes.TrimSuffix(line, []byte{'\r'})
	if bytes.ContainsAny(line, "\r\b") {
		return false
	}
	for {
		at := bytes.IndexByte(line, '\x1b')
		if at < 0 {
			return true
		}
		n, code, _ := parseEscape(line[at:])
		if code != 'm' {
			return false
		}
		line = line[at+n:]
	}
}

// emitStableRows emits the rows above the cursor that are unlikely to change: rows that were never
// overwritten, and progress bars that were unchanged for a whole tick.
func (b *terminalBuffer) emitStableRows(tick int, done func(*terminalRow, bool) error) error {
	for len(b.rows) > 0 {
		top := b.rows[0]
		long := b.cursorRow == 0 && len(top.glyphs) >= maxLineLength
		if !long && (b.cursorRow == 0 || top.overwritten && top.modifiedTick >= tick-1 && len(b.rows) <= maxRedrawRows) {
			return nil
		}
		if long {
			b.rows[0], b.cursorColumn = &terminalRow{createdTick: tick, modifiedTick: tick}, 0
		} else {
			b.rows, b.cursorRow = b.rows[1:], b.cursorRow-1
		}
		if err := done(top, !long); err != nil {
			return err
		}
		if len(b.rows) == 1 && len(b.rows[0].glyphs) == 0 && !b.overwriting {
			b.rows = nil // the next line has not started
		}
	}
	return nil
}

// emitRowsAboveCursor emits the rows above the cursor if the cursor is at the start of a blank
// line. A program with nested progress bars would have drawn the next bar immediately.
func (b *terminalBuffer) emitRowsAboveCursor(done func(*terminalRow, bool) error) error {
	blank := func(r *terminalRow) bool { return strings.TrimRight(r.text(), " ") == "" }
	if b.cursorRow == 0 || b.overwriting || b.cursorColumn > 0 || slices.ContainsFunc(b.rows[b.cursorRow:], func(r *terminalRow) bool { return !blank(r) }) {
		return nil
	}
	above := b.rows[:b.cursorRow]
	b.rows, b.cursorRow = b.rows[b.cursorRow:], 0
	for _, r := range above {
		if err := done(r, true); err != nil {
			return err
		}
	}
	return nil
}

// emitAllRows emits all remaining rows.
func (b *terminalBuffer) emitAllRows(done func(*terminalRow, bool) error) error {
	rows := b.rows
	b.rows = nil
	for i, r := range rows {
		if i == b.cursorRow {
			r.tail += b.style + string(b.incomplete)
		}
		if last := i == len(rows)-1; last && r.text() == "" {
			break
		}
		if err := done(r, i < len(rows)-1); err != nil {
			return err
		}
	}
	b.style, b.incomplete = "", nil
	return nil
}

// consumeToken processes one character or escape sequence and returns the length in bytes. It
// returns 0 if the token is incomplete.
func (b *terminalBuffer) consumeToken(data []byte, tick int) int {
	r := b.rows[b.cursorRow]
	switch data[0] {
	case '\n':
		r.tail += b.style
		r.modifiedTick, b.style, b.overwriting = tick, "", false
		b.moveCursorDown(1, tick)
		b.cursorColumn = 0
		return 1
	case '\r':
		r.tail += b.style
		b.style, b.cursorColumn, b.overwriting = "", 0, true
		return 1
	case '\b':
		b.cursorColumn, b.overwriting = max(0, b.cursorColumn-1), true
		return 1
	case '\x1b':
		n, code, count := parseEscape(data)
		if n > 0 {
			b.applyEscape(code, count, string(data[:n]), tick)
		}
		return n
	}
	if !utf8.FullRune(data) {
		return 0
	}
	_, n := utf8.DecodeRune(data)
	for len(r.glyphs) < b.cursorColumn {
		r.glyphs = append(r.glyphs, " ")
	}
	glyph := b.style + string(data[:n])
	if b.cursorColumn < len(r.glyphs) {
		r.glyphs[b.cursorColumn] = glyph
	} else {
		r.glyphs = append(r.glyphs, glyph)
	}
	r.overwritten = r.overwritten || b.overwriting
	r.modifiedTick, b.style = tick, ""
	b.cursorColumn++
	return n
}

func (b *terminalBuffer) moveCursorDown(n, tick int) {
	for b.cursorRow += n; b.cursorRow >= len(b.rows); {
		b.rows = append(b.rows, &terminalRow{createdTick: tick, modifiedTick: tick})
	}
}

// parseEscape parses the escape sequence at the start of data. It returns the length, which is 0 if
// the sequence is incomplete, the final letter, and the numeric argument or -1.
func parseEscape(data []byte) (n int, code byte, count int) {
	if len(data) < 2 {
		return 0, 0, 0
	}
	switch data[1] {
	case '[':
		for i, c := range data[2:] {
			if c >= 0x40 && c <= 0x7e {
				count, err := strconv.Atoi(string(data[2 : 2+i]))
				if err != nil {
					count = -1
				}
				return i + 3, c, count
			}
		}
	case ']': // an OSC sequence, such as a window title; ends with BEL or ESC backslash
		for i, c := range data[2:] {
			if c == '\a' || c == '\\' && data[i+1] == '\x1b' {
				return i + 3, ']', -1
			}
		}
	default:
		return 2, 0, -1
	}
	if len(data) > maxEscapeBytes {
		return 1, 0, -1 // too long to be an escape sequence
	}
	return 0, 0, 0
}

// applyEscape applies an escape sequence. Only the sequences that progress bars use are supported,
// and the others are dropped.
func (b *terminalBuffer) applyEscape(code byte, count int, text string, tick int) {
	r, times := b.rows[b.cursorRow], min(max(count, 1), maxRedrawRows)
	b.usesCursorMoves = b.usesCursorMoves || code != 'm'
	switch code {
	case 'm':
		b.style += text
		return
	case 'A', 'F':
		b.cursorRow = max(0, b.cursorRow-times)
		b.overwriting = true
	case 'B', 'E':
		b.moveCursorDown(times, tick)
	case 'C':
		b.cursorColumn = min(b.cursorColumn+times, maxLineLength)
	case 'D':
		b.cursorColumn, b.overwriting = max(0, b.cursorColumn-times), true
	case 'G':
		b.cursorColumn, b.overwriting = min(max(count-1, 0), maxLineLength), true
	case 'K', 'J':
		if count == 1 { // erasing before the cursor is not supported
			return
		}
		if code == 'J' {
			b.rows = b.rows[:b.cursorRow+1]
		}
		r.glyphs, r.tail, r.overwritten, r.modifiedTick = r.glyphs[:min(b.cursorColumn, len(r.glyphs))], "", true, tick
		if count >= 2 {
			r.glyphs = nil
		}
	}
	if code == 'E' || code == 'F' {
		b.cursorColumn = 0
	}
}

// stripEscapes returns line without escape sequences.
func stripEscapes(line string) string {
	var out strings.Builder
	for {
		at := strings.IndexByte(line, '\x1b')
		if at < 0 {
			out.WriteString(line)
			return out.String()
		}
		out.WriteString(line[:at])
		n, _, _ := parseEscape([]byte(line[at:]))
		line = line[at+max(n, 1):]
	}
}
