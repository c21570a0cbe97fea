package openai

import (
	"bytes"
	"encoding/binary"
)

// maxJSONDepth limits the nesting depth of JSON values. Engines reject much shallower nesting.
const maxJSONDepth = 200

// jsonScanner validates JSON (RFC 8259) and finds the members of the top-level object in a single
// pass.
type jsonScanner struct {
	b     []byte
	i     int
	depth int
	// skipsStrings turns off the checks of the content of string values. The structure is still checked.
	skipsStrings bool
	turns        turnFinder // for the top-level member that was scanned last
}

// scanDocument checks that the input is exactly one JSON object, and calls member for each
// top-level member.
func (s *jsonScanner) scanDocument(member func(key, value []byte) error) error {
	s.skipWhitespace()
	if s.peek() != '{' {
		return jsonSyntaxError(s.i, "expected an object")
	}
	if err := s.scanObject(member); err != nil {
		return err
	}
	if s.skipWhitespace(); s.i != len(s.b) {
		return jsonSyntaxError(s.i, "unexpected data after the object")
	}
	return nil
}

// peek returns the next byte. At the end of the input it returns 0, which cannot start a value.
func (s *jsonScanner) peek() byte {
	if s.i < len(s.b) {
		return s.b[s.i]
	}
	return 0
}

func (s *jsonScanner) skipWhitespace() {
	for s.i < len(s.b) {
		switch s.b[s.i] {
		case ' ', '\t', '\n', '\r':
			s.i++
		default:
			return
		}
	}
}

func (s *jsonScanner) scanValue() error {
	switch c := s.peek(); {
	case c == '"' && s.skipsStrings:
		return s.skipString()
	case c == '"':
		return s.scanString()
	case c == '{':
		return s.scanObject(nil)
	case c == '[':
		return s.scanArray()
	case c == '-' || '0' <= c && c <= '9':
		return s.scanNumber()
	case c == 't':
		return s.scanLiteral("true")
	case c == 'f':
		return s.scanLiteral("false")
	case c == 'n':
		return s.scanLiteral("null")
	}
	return jsonSyntaxError(s.i, "expected a value")
}

func (s *jsonScanner) increaseDepth() error {
	if s.depth++; s.depth > maxJSONDepth {
		return jsonSyntaxError(s.i, "nesting exceeds %d levels", maxJSONDepth)
	}
	return nil
}

// scanObject scans an object, including both braces. If member is not nil, it is called for each
// member.
func (s *jsonScanner) scanObject(member func(key, value []byte) error) error {
	if err := s.increaseDepth(); err != nil {
		return err
	}
	s.i++
	for first := true; ; first = false {
		s.skipWhitespace()
		if first && s.peek() == '}' {
			break
		}
		from := s.i
		if s.peek() != '"' {
			return jsonSyntaxError(s.i, "expected a quoted object key")
		}
		if err := s.scanString(); err != nil {
			return err
		}
		key := s.b[from:s.i]
		if s.skipWhitespace(); s.peek() != ':' {
			return jsonSyntaxError(s.i, "expected a colon")
		}
		s.i++
		s.skipWhitespace()
		from = s.i
		if s.depth == 1 {
			s.turns = turnFinder{}
		}
		if err := s.scanValue(); err != nil {
			return err
		}
		if s.depth == messageDepth {
			s.turns.addMember(key, s.b[from:s.i])
		}
		if member != nil {
			if err := member(unquote(key), s.b[from:s.i]); err != nil {
				return err
			}
		}
		if s.skipWhitespace(); s.peek() == '}' {
			break
		}
		if s.peek() != ',' {
			return jsonSyntaxError(s.i, "expected a comma or }")
		}
		s.i++
	}
	s.i++
	if s.depth == messageDepth {
		s.turns.endMessage(s.i)
	}
	s.depth--
	return nil
}

func (s *jsonScanner) scanArray() error {
	if err := s.increaseDepth(); err != nil {
		return err
	}
	s.i++
	for first := true; ; first = false {
		s.skipWhitespace()
		if first && s.peek() == ']' {
			break
		}
		if err := s.scanValue(); err != nil {
			return err
		}
		if s.skipWhitespace(); s.peek() == ']' {
			break
		}
		if s.peek() != ',' {
			return jsonSyntaxError(s.i, "expected a comma or ]")
		}
		s.i++
	}
	s.i++
	s.depth--
	return nil
}

// unescapedStringBytes marks the bytes that may appear unescaped in a JSON string.
var unescapedStringBytes = func() (t [256]bool) {
	for c := range t {
		t[c] = c >= ' ' && c != '"' && c != '\\'
	}
	return t
}()

// hasNoSpecialBytes reports whether none of the eight bytes in word is a quote, a backslash or a
// control character. This fast path matters because prompt strings make up most of a request.
func hasNoSpecialBytes(word uint64) bool {
	const ones, tops = 0x0101010101010101, 0x8080808080808080
	below := func(v, limit uint64) uint64 { return (v - limit*ones) &^ v } // sets a top bit if any byte is below limit
	return (below(word, ' ')|below(word^'"'*ones, 1)|below(word^'\\'*ones, 1))&tops == 0
}

func (s *jsonScanner) scanString() error {
	b, i := s.b, s.i+1
	for {
		for i+8 <= len(b) && hasNoSpecialBytes(binary.LittleEndian.Uint64(b[i:])) {
			i += 8
		}
		for i < len(b) && unescapedStringBytes[b[i]] {
			i++
		}
		s.i = i
		switch {
		case i == len(b):
			return jsonSyntaxError(i, "unterminated string")
		case b[i] == '"':
			s.i = i + 1
			return nil
		case b[i] != '\\':
			return jsonSyntaxError(i, "unescaped control character in a string")
		case i+1 == len(b):
			return jsonSyntaxError(i, "unterminated string")
		}
		switch b[i+1] {
		case '"', '\\', '/', 'b', 'f', 'n', 'r', 't':
			i += 2
		case 'u':
			if len(b) < i+6 || !isHex(b[i+2:i+6]) {
				return jsonSyntaxError(i, `\u is not followed by four hex digits`)
			}
			i += 6
		default:
			return jsonSyntaxError(i, "invalid escape sequence")
		}
	}
}

// skipString finds the end of a string, which is the first quote after an even number of backslashes.
func (s *jsonScanner) skipString() error {
	for i := s.i + 1; ; i++ {
		n := bytes.IndexByte(s.b[i:], '"')
		if n < 0 {
			return jsonSyntaxError(len(s.b), "unterminated string")
		}
		i += n
		before := i - 1
		for s.b[before] == '\\' { // ends at the opening quote at the latest
			before--
		}
		if (i-before)%2 == 1 {
			s.i = i + 1
			return nil
		}
	}
}

func isHex(b []byte) bool {
	for _, c := range b {
		if lower := c | 0x20; !('0' <= c && c <= '9' || 'a' <= lower && lower <= 'f') {
			return false
		}
	}
	return true
}

func (s *jsonScanner) scanNumber() error {
	if s.peek() == '-' {
		s.i++
	}
	if s.peek() == '0' {
		s.i++
	} else if !s.scanDigits() {
		return jsonSyntaxError(s.i, "expected a digit")
	}
	if s.peek() == '.' {
		s.i++
		if !s.scanDigits() {
			return jsonSyntaxError(s.i, "expected a digit")
		}
	}
	if s.peek()|0x20 == 'e' {
		s.i++
		if c := s.peek(); c == '+' || c == '-' {
			s.i++
		}
		if !s.scanDigits() {
			return jsonSyntaxError(s.i, "expected a digit")
		}
	}
	return nil
}

func (s *jsonScanner) scanDigits() bool {
	from := s.i
	for c := s.peek(); '0' <= c && c <= '9'; c = s.peek() {
		s.i++
	}
	return s.i > from
}

func (s *jsonScanner) scanLiteral(w string) error {
	if len(s.b)-s.i < len(w) || string(s.b[s.i:s.i+len(w)]) != w {
		return jsonSyntaxError(s.i, "expected a value")
	}
	s.i += len(w)
	return nil
}
