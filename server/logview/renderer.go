package logview

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

// writeBuffer batches consecutive writes to the same destination, so that a log chunk takes one
// write.
type writeBuffer struct {
	dst io.Writer
	buf bytes.Buffer
}

func (b *writeBuffer) write(to io.Writer, parts ...string) error {
	if b.dst != to || b.buf.Len() > maxLineLength {
		if err := b.flush(); err != nil {
			return err
		}
		b.dst = to
	}
	for _, part := range parts {
		b.buf.WriteString(part)
	}
	return nil
}

func (b *writeBuffer) flush() error {
	if b.buf.Len() == 0 {
		return nil
	}
	_, err := b.dst.Write(b.buf.Bytes())
	b.buf.Reset()
	return err
}

// appendRenderer renders to an append-only destination, such as a pipe or file. If another stream
// interrupts a line, the rest of that line is printed on a new line with its own label. No text is
// repeated, except that each displayed state of a progress bar gets its own line.
type appendRenderer struct {
	writeBuffer
	openRow      *terminalRow // the row printed last, if its newline is still missing
	refreshCount int          // calls to renderPartialLines
}

func (a *appendRenderer) renderCompleteLine(s *taskStream, r *terminalRow, ended bool) error {
	if s.label == "" { // a single task's output, so streams are not interleaved
		end := ""
		if ended {
			end = "\n"
		}
		return a.write(s.dst, r.text(), end)
	}
	return a.appendRow(s, r, true)
}

func (a *appendRenderer) appendRow(s *taskStream, r *terminalRow, ended bool) error {
	text := r.text()
	if text == "" && r.overwritten { // a progress bar was erased; what was already printed stays
		if a.openRow != r || !ended {
			return nil
		}
		a.openRow = nil
		return a.write(s.dst, "\n")
	}
	more, continues := strings.CutPrefix(text, r.printed)
	continues = continues && r.printed != ""
	end := ""
	if ended {
		end = "\n"
	}
	before := a.openRow
	r.printed, a.openRow = text, r
	if ended {
		a.openRow = nil
	}
	switch {
	case continues && before == r:
		return a.write(s.dst, more, end)
	case continues && more == "":
		a.openRow = before
		return nil
	case before != nil:
		return a.write(s.dst, "\n", s.label, chooseString(continues, more, text), end)
	}
	return a.write(s.dst, s.label, chooseString(continues, more, text), end)
}

func chooseString(first bool, a, b string) string {
	if first {
		return a
	}
	return b
}

func (a *appendRenderer) renderPartialLines(streams []*taskStream, tick int) error {
	a.refreshCount++
	for _, s := range streams {
		for _, r := range s.rows {
			recent := r.createdTick >= tick-1 || r.overwritten && a.refreshCount%2 == 0 // most new lines end soon; bars are printed on every other refresh
			if recent || r.text() == r.printed {
				continue
			}
			if err := a.appendRow(s, r, false); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *appendRenderer) renderMessage(w io.Writer, text string) error {
	if a.openRow != nil {
		a.openRow = nil
		text = "\n" + text
	}
	return a.write(w, text, "\n")
}

// ttyRenderer renders to a terminal. Unterminated lines are shown below the complete lines and are
// redrawn in place.
type ttyRenderer struct {
	writeBuffer
	columns    func() int
	drawnLines int       // number of unterminated lines on screen
	drawnTo    io.Writer // the writer to which those lines were drawn
	text       string    // the text of those lines
	cleared    bool      // the lines were erased and need to be redrawn
}

// maxPartialLines is the maximum number of unterminated lines shown at once.
const maxPartialLines = 16

func (t *ttyRenderer) erasePartialLines() error {
	if t.drawnLines == 0 {
		return nil
	}
	up := ""
	if t.drawnLines > 1 {
		up = fmt.Sprintf("\x1b[%dA", t.drawnLines-1)
	}
	t.drawnLines, t.cleared = 0, true
	return t.write(t.drawnTo, "\r", up, "\x1b[J")
}

func (t *ttyRenderer) renderCompleteLine(s *taskStream, r *terminalRow, _ bool) error {
	return cmp.Or(t.erasePartialLines(), t.write(s.dst, s.label, r.text(), "\n"))
}

func (t *ttyRenderer) renderMessage(w io.Writer, text string) error {
	return cmp.Or(t.erasePartialLines(), t.write(w, text, "\n"))
}

func (t *ttyRenderer) renderPartialLines(streams []*taskStream, _ int) error {
	dst := t.drawnTo
	var lines []string
	more, width := 0, t.columns()-1
	for _, s := range streams {
		for _, r := range s.rows {
			if r.text() == "" {
				continue
			}
			dst = s.dst
			if len(lines) == maxPartialLines {
				more++
				continue
			}
			lines = append(lines, s.label+r.truncateToColumns(width-s.labelWidth))
		}
	}
	if more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	text := strings.Join(lines, "\n")
	if !t.cleared && text == t.text {
		return nil
	}
	err := t.erasePartialLines()
	t.text, t.drawnTo, t.drawnLines, t.cleared = text, dst, len(lines), false
	if len(lines) == 0 {
		return err
	}
	return cmp.Or(err, t.write(dst, text))
}

// truncateToColumns returns the row cut to a width. It keeps the start of a progress bar, and the
// end of any other line.
func (r *terminalRow) truncateToColumns(columns int) string {
	glyphs, used := r.glyphs, 0
	for r.overwritten && len(glyphs) > 0 && glyphs[len(glyphs)-1] == " " {
		glyphs = glyphs[:len(glyphs)-1]
	}
	from, to := 0, len(glyphs)
	for i := range glyphs {
		at := i
		if !r.overwritten {
			at = len(glyphs) - 1 - i
		}
		if used += glyphWidth(glyphs[at]); used > columns {
			if from, to = 0, at; !r.overwritten {
				from, to = at+1, len(glyphs)
			}
			break
		}
	}
	text := strings.Join(glyphs[from:to], "")
	if strings.Contains(text, "\x1b") {
		text += "\x1b[0m"
	}
	return text
}

// glyphWidth returns a glyph's width in terminal columns. East Asian characters and emoji take two
// columns, and a tab counts as eight.
func glyphWidth(glyph string) int {
	if code := strings.LastIndexByte(glyph, '\x1b'); code >= 0 {
		glyph = glyph[code+strings.IndexByte(glyph[code:], 'm')+1:]
	}
	r, _ := utf8.DecodeRuneInString(glyph)
	switch {
	case r == '\t':
		return 8
	case r >= 0x1100 && r <= 0x115f, r >= 0x2e80 && r <= 0xa4cf, r >= 0xac00 && r <= 0xd7a3, r >= 0xf900 && r <= 0xfaff,
		r >= 0xfe30 && r <= 0xfe6f, r >= 0xff00 && r <= 0xff60, r >= 0x1f300 && r <= 0x1faff:
		return 2
	}
	return 1
}
