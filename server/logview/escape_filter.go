package logview

import (
	"io"
	"strings"
	"sync"
	"unicode/utf8"
)

// This file removes the control sequences with which untrusted text could take over a terminal, for
// example to write the clipboard or to make the terminal type a response into the shell.

type filterState uint8

const (
	inText          filterState = iota
	inEscape                    // after ESC
	inIntermediate              // after ESC and an intermediate byte, as in a character set selection
	inCSI                       // in a control sequence, before the final byte
	inControlString             // in the payload of OSC, DCS, SOS, PM or APC
)

// escapeFilter filters one stream of UTF-8 text. It keeps colors and the relative cursor movement
// and erasing that progress bars use. It removes all other control characters and ECMA-48
// sequences, and replaces invalid UTF-8. The zero value is ready to use.
//
// The output never ends inside a sequence or character. The outputs of several filters can
// therefore be interleaved without forming a new sequence.
type escapeFilter struct {
	state      filterState
	params     []byte // parameters of the current control sequence, at most maxEscapeBytes
	incomplete []byte // start of a character that is split across chunks
}

// filter appends the safe part of the next chunk to out.
func (f *escapeFilter) filter(out, data []byte) []byte {
	if len(f.incomplete) > 0 {
		data, f.incomplete = append(f.incomplete, data...), nil
	}
	for len(data) > 0 {
		if !utf8.FullRune(data) {
			f.incomplete = append(f.incomplete, data...)
			break
		}
		r, n := utf8.DecodeRune(data)
		out, data = f.consume(out, r), data[n:]
	}
	return out
}

func (f *escapeFilter) consume(out []byte, r rune) []byte {
	switch {
	case r == '\x1b':
		f.state = inEscape
	case r == '\n' || r == '\r': // an unterminated sequence hides at most the rest of its line
		f.state = inText
		return append(out, byte(r))
	case r >= 0x80 && r <= 0x9f: // a C1 control is short for ESC and a letter
		f.startSequence(r - 0x40)
	case f.state == inControlString:
		if r == '\a' {
			f.state = inText
		}
	case r == '\t' || r == '\b' || r > 0x9f:
		f.state = inText
		return utf8.AppendRune(out, r)
	case r < ' ' || r == 0x7f: // dropped
	case f.state == inText:
		return append(out, byte(r))
	case f.state == inEscape:
		f.startSequence(r)
	case f.state == inIntermediate:
		if r >= '0' {
			f.state = inText
		}
	case r < '@':
		if len(f.params) < maxEscapeBytes {
			f.params = append(f.params, byte(r))
		}
	default:
		if f.state = inText; isSafeCSI(string(f.params), r) {
			return append(append(append(out, "\x1b["...), f.params...), byte(r))
		}
	}
	return out
}

// startSequence handles the character after ESC.
func (f *escapeFilter) startSequence(r rune) {
	switch {
	case r == '[':
		f.state, f.params = inCSI, f.params[:0]
	case strings.ContainsRune("]PX^_", r):
		f.state = inControlString
	case r < '0':
		f.state = inIntermediate
	default:
		f.state = inText
	}
}

// isSafeCSI reports whether a control sequence only sets colors, moves the cursor relative to the
// current line, or erases a line or the screen below the cursor.
func isSafeCSI(params string, final rune) bool {
	if len(params) >= maxEscapeBytes || strings.Trim(params, "0123456789;:") != "" {
		return false
	}
	return strings.ContainsRune("mABCDEFGK", final) || final == 'J' && (params == "" || params == "0")
}

// SafeTerminal is a writer that removes dangerous control sequences from the text for a terminal.
// It is safe for concurrent use.
type SafeTerminal struct {
	Raw io.Writer // the terminal

	mu     sync.Mutex
	filter escapeFilter
}

// Write implements io.Writer.
func (t *SafeTerminal) Write(data []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, err := t.Raw.Write(t.filter.filter(make([]byte, 0, len(data)), data)); err != nil {
		return 0, err
	}
	return len(data), nil
}
