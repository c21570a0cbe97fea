// Package scriptoutput bounds the output of an operator's script, and extracts the script's message. The
// site hooks and the commands of node pools follow the same rules.
package scriptoutput

import (
	"strings"
	"sync"
	"unicode"
)

const (
	// MaxBytes is the amount of output after which a script is killed.
	MaxBytes     = 16 << 20
	tailBytes    = 4 << 10
	maxLineRunes = 200
)

// Tail keeps the end of a script's output. It is safe for concurrent use.
type Tail struct {
	OnOverflow func() // called once, when the output exceeds MaxBytes

	mu    sync.Mutex
	end   []byte
	total int64
}

// Write implements io.Writer, and never fails.
func (o *Tail) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.total <= MaxBytes && o.total+int64(len(p)) > MaxBytes {
		o.OnOverflow()
	}
	o.total += int64(len(p))
	o.end = append(o.end, p[max(len(p)-tailBytes, 0):]...)
	if extra := len(o.end) - tailBytes; extra > 0 {
		o.end = append(o.end[:0], o.end[extra:]...)
	}
	return len(p), nil
}

// String returns the last 4 KiB of the output.
func (o *Tail) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return string(o.end)
}

// LastLine returns the last line of text that is not blank. The result is valid UTF-8 without color
// codes or control characters.
func LastLine(text string) string {
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' })
	for i := len(lines) - 1; i >= 0; i-- {
		line := []rune(strings.Join(strings.FieldsFunc(withoutColors(lines[i]), isSeparator), " "))
		if len(line) > maxLineRunes {
			return string(line[:maxLineRunes]) + "..."
		}
		if len(line) > 0 {
			return string(line)
		}
	}
	return ""
}

func isSeparator(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }

// withoutColors removes ANSI sequences such as ESC[1;31m.
func withoutColors(line string) string {
	parts := strings.Split(line, "\x1b[")
	for i := 1; i < len(parts); i++ {
		parts[i] = strings.TrimPrefix(strings.TrimLeft(parts[i], "0123456789;"), "m")
	}
	return strings.Join(parts, "")
}
