package textfile

import (
	"maps"
	"testing"
)

func TestParseEnv(t *testing.T) {
	lookup := func(name string) (string, bool) { return "from the shell", name == "SET" }
	const text = `# a comment

PLAIN=two words
  export SPACED = x  # a comment
EMPTY=
COMMENTED= # a comment
URL=http://host/?a=b#top
PASSWORD=pa$$w'ord\n
SINGLE='a\n # "b"' # a comment
DOUBLE="a\n\"b\" \\n \d"
LINES="one
TWO=2"
SET
UNSET
TWICE=1
TWICE="2"`
	want := map[string]string{"PLAIN": "two words", "SPACED": "x", "EMPTY": "", "COMMENTED": "", "URL": "http://host/?a=b#top",
		"PASSWORD": `pa$$w'ord\n`, "SINGLE": `a\n # "b"`, "DOUBLE": "a\n\"b\" \\n \\d", "LINES": "one\nTWO=2", "SET": "from the shell", "TWICE": "2"}
	if got, err := ParseEnv(text, lookup); err != nil || !maps.Equal(got, want) {
		t.Errorf("ParseEnv() = %q, %v, want %q", got, err, want)
	}
	for text, want := range map[string]string{
		"A='1\n2'\nB: secret": "line 3: expected NAME=VALUE",
		"A=\"secret\nB=\"2\"": "line 1: the value of A starts with a quote, but does not end with the matching quote",
	} {
		if _, err := ParseEnv(text, lookup); err == nil || err.Error() != want {
			t.Errorf("ParseEnv(%q) returned the error %v, want %q", text, err, want)
		}
	}
}
