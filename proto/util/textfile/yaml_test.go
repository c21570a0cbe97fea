package textfile_test

import (
	"errors"
	"strings"
	"testing"

	"llmos/proto/fault"
	"llmos/proto/util/textfile"
)

const lookalikeSpaceError = " appears where YAML allows only regular spaces (hint: replace the character with a regular space; if the character is intended, put the text in quotes)"

// TestYAMLRejectsLookalikeSpacesAndQuotes checks that the error names a Unicode character that only
// looks like a space or a quote. Such characters are accepted where they are clearly intentional.
func TestYAMLRejectsLookalikeSpacesAndQuotes(t *testing.T) {
	for src, want := range map[string]string{
		"name: a\ncommand:\u00a0echo hello\n":          "line 2: a no-break space" + lookalikeSpaceError,
		"resources:\n\u00a0\u00a0cpu: 1\n":             "line 2: a no-break space" + lookalikeSpaceError,
		"name: a\ncommand: \u200becho\n":               "line 2: a zero-width space" + lookalikeSpaceError,
		"a: b\n  c\n  d\u202fe\n":                      "line 3: a narrow no-break space" + lookalikeSpaceError,
		"a: 1\n\ufeffb: 2\n":                           "line 2: a byte-order mark" + lookalikeSpaceError,
		"command: |\n  if x; then\n  \u00a0\u00a0y\n":  "line 3: a no-break space" + lookalikeSpaceError,
		"command: “echo hello”\n":                      "line 1: typographic quotes (“) are not valid quotes in YAML (hint: use \" or ' instead; if the typographic quotes are part of the value, enclose the value in \" or ')",
		"a: b\ncommand: [python, ‘train.py’]\n":        "line 2: typographic quotes (‘) are not valid quotes in YAML (hint: use \" or ' instead; if the typographic quotes are part of the value, enclose the value in \" or ')",
		"resources:\n\tcpu: 1\n":                       "line 2: the file is not valid YAML: found a tab where YAML requires spaces (hint: indent with spaces)",
		"a: 1\nname: caf\ufffd\n":                      "line 2: the line contains a Unicode replacement character (U+FFFD), which an editor inserts for a character that it cannot decode (hint: retype the original character, and save the file as UTF-8)",
		"a: 1\rb: caf\xe9\r":                           "line 2" + notUTF8,
		"# caf\ufffd, “so” and\u00a0so\na: 1\n":        "",
		"labels: {who: Ann’s, said: she said “yes”}\n": "",
		"a: \"“quoted”\u00a0and \u200bmeant\"\n":       "",
		"a: '“quoted”\u00a0and meant'\n":               "",
		"command: |\n  echo '5\u00a0€'\n  “x”\n":       "",
		"a:\tb\t\nc: [d,\te]\t# f\n":                   "",
	} {
		text, err := textfile.NormalizeYAML([]byte(src))
		switch {
		case want == "" && (err != nil || string(text) != src):
			t.Errorf("NormalizeYAML(%q) = %q, %v, want the text unchanged", src, text, err)
		case want != "" && (err == nil || err.Error() != want):
			t.Errorf("NormalizeYAML(%q) returned\n%v\nwant\n%s", src, err, want)
		}
	}
}

func TestUnmarshalYAMLReportsErrorsWithLine(t *testing.T) {
	var into struct{ A int }
	for src, want := range map[string]string{"a: 1": "", "a: 1\nb: 2": "unknown field", "a: [": "sequence end token",
		strings.Repeat("a: 1\n", 100_000): "a mapping has more than 2048 keys", strings.Repeat("[", 5000): "nested more than 32 levels"} {
		line, decoded := textfile.UnmarshalYAML([]byte(src), &into)
		if !strings.Contains(decoded, want) || (decoded == "") != (want == "") || want != "" && line < 1 {
			t.Errorf("UnmarshalYAML(%q) reported line %d and %q, want %q with a line number for an error", src, line, decoded, want)
		}
	}
	if _, decoded := textfile.RunYAMLParser(func() error { panic("index out of range") }); decoded != "the YAML parser failed on this input" {
		t.Errorf("RunYAMLParser() with a panicking parser reported %q, want \"the YAML parser failed on this input\"", decoded)
	}
}

func FuzzCharacters(f *testing.F) {
	f.Add([]byte("a: |\n  b\u00a0c\n\u00a0d: “e”\n"))
	f.Fuzz(func(t *testing.T, src []byte) {
		_, err := textfile.NormalizeYAML(src)
		if invalidErr := (*fault.Error)(nil); err != nil && !errors.As(err, &invalidErr) {
			t.Fatalf("NormalizeYAML() returned %v, want a *fault.Error", err)
		}
	})
}
