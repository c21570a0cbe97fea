package display

import "testing"

func TestControlCharactersAreRemovedFromDisplayedLine(t *testing.T) {
	for text, want := range map[string]string{
		"a\tb\r\nc":            "a b  c",
		"a\x00\x1b[2J\x7fb":    "a[2Jb",
		"a\u0080\u009b\u009fb": "ab",
		"~\u00a0é日本…":          "~\u00a0é日本…",
	} {
		if got := SanitizeLine(text); got != want {
			t.Errorf("SanitizeLine(%q) = %q, want %q", text, got, want)
		}
	}
}
