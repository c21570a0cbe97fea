package logview

import (
	"bytes"
	"cmp"
	"regexp"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

func TestEscapeFilterStripsUnsafeSequences(t *testing.T) {
	const bar = "\x1b[1;38:5:2m 10%█\x1b[0m\r\x1b[2K\x1b[1A\x1b[J\b\t❝é\r\n"
	for text, want := range map[string]string{
		bar:                             bar,
		"a\x1b]52;c;aGk=\ab":            "ab",
		"a\x1b]0;tïtle\x1b\\b":          "ab",
		"a\x1bP$qm\x1b\\b":              "ab",
		"a\x1b_Gx\x1b\\\x1b^x\x1b\\b":   "ab",
		"a\u009d52;c;aGk=\u009cb":       "ab",
		"a\u009b6nb":                    "ab",
		"a\x9b6nb":                      "a\ufffd6nb",
		"a\x1b[6n\x1b[c\x1b[21t\x1bZb":  "ab",
		"a\x1b[?4m\x1b[>4;2m\x1b[1 Ab":  "ab",
		"a\x1b[?1049h\x1b[3J\x1bc\x05b": "ab",
		"a\x1b(0\x0e\a\x1b\x00]0;x\ab":  "ab",
		"a\x1b]0;unterminated\nb":       "a\nb",
		"a\x1b[" + strings.Repeat("1;", maxEscapeBytes) + "mb": "ab",
	} {
		for split := range len(text) {
			var out bytes.Buffer
			w := &SafeTerminal{Raw: &out}
			_, _ = w.Write([]byte(text[:split]))
			if n, err := w.Write([]byte(text[split:])); n != len(text)-split || err != nil || out.String() != want {
				t.Fatalf("SafeTerminal.Write(%q) split at %d wrote %q and returned %d, %v, want %q", text, split, &out, n, err, want)
			}
		}
	}
}

// TestTaskOutputCannotInjectTerminalControls interleaves random chunks of several streams in every
// display mode. Only harmless escape sequences may reach the terminal.
func TestTaskOutputCannotInjectTerminalControls(t *testing.T) {
	allowed := regexp.MustCompile("\x1b\\[[0-9;:]*[mA-GJK]|[\r\n\t\b]")
	pieces := rapid.SampledFrom([]string{"\x1b", "\x1b[", "[", "]", "P", "\\", "6", ";", "?", "n", "m", "A", "\a", "\r", "\n", "\b", "\xc2", "\x9b", "\x9d", "é"})
	rapid.Check(t, func(t *rapid.T) {
		var out bytes.Buffer
		v := NewTextPrinter(Options{Out: &out, Err: &out, OutTTY: true, ErrTTY: true, Columns: func() int { return 40 },
			Labels: rapid.Bool().Draw(t, "labels"), Live: rapid.Bool().Draw(t, "live"), Raw: rapid.Bool().Draw(t, "raw")})
		for _, chunk := range rapid.SliceOf(rapid.SliceOf(pieces)).Draw(t, "chunks") {
			err := v.Print("", &pb.LogChunk{Rank: rapid.Int32Range(0, 1).Draw(t, "rank"), Stderr: rapid.Bool().Draw(t, "stderr"), Data: []byte(strings.Join(chunk, ""))})
			if err = cmp.Or(err, v.Refresh()); err != nil {
				t.Fatal(err)
			}
		}
		if err := v.Close(); err != nil {
			t.Fatal(err)
		}
		if rest := allowed.ReplaceAllString(out.String(), " "); !utf8.ValidString(rest) || strings.ContainsFunc(rest, unicode.IsControl) {
			t.Fatalf("the terminal received %q, want valid UTF-8 with only harmless escape sequences", &out)
		}
	})
}

func TestEscapeFilterAppliesToTerminalsButNotPipes(t *testing.T) {
	const text = "a\x1b]52;c;aGk=\a\xff\n"
	var pipe, terminal bytes.Buffer
	v := NewTextPrinter(Options{Out: &pipe, Err: &terminal, ErrTTY: true, Live: true})
	err := cmp.Or(v.Print("", &pb.LogChunk{Data: []byte(text)}), v.Print("", &pb.LogChunk{Data: []byte(text), Stderr: true}), v.Close())
	if err != nil || pipe.String() != text || terminal.String() != "a\ufffd\n" {
		t.Errorf("the pipe received %q and the terminal %q (error %v), want raw output in the pipe and filtered output on the terminal", &pipe, &terminal, err)
	}
}
