package daemonutil

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/proto/fault"
)

var exampleToken = "llmos1.c-1." + strings.Repeat("a", 52) + ".t-1." + strings.Repeat("a", 32)

func TestReadTokenFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	const hint = "save only the token in the file; to create a token, run: llmos token create --role ROLE --quiet"
	for _, c := range []struct{ text, wantErr string }{
		{exampleToken, ""},
		{"\ufeff" + exampleToken + "\r\n", ""},
		{"\n  " + exampleToken + " \n\n", ""},
		{"\xff\xfe" + strings.Join(strings.Split(exampleToken+"\r\n", ""), "\x00") + "\x00", ""},
		{" \r\n", "the token file " + path + " is empty"},
		{exampleToken + "\n" + exampleToken, "the token file " + path + " contains 2 words instead of one token"},
	} {
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := ReadTokenFile(t.Context(), path)
		if c.wantErr == "" && (err != nil || got != exampleToken) {
			t.Errorf("ReadTokenFile() of %q = %q, %v; want the token", c.text, got, err)
		}
		if c.wantErr != "" && (err == nil || fault.From(err).Fault.Message != c.wantErr || fault.From(err).Fault.Hint != hint) {
			t.Errorf("ReadTokenFile() of %q returned the error %v, want %q with the hint %q", c.text, err, c.wantErr, hint)
		}
	}
	if _, err := ReadTokenFile(t.Context(), exampleToken); err == nil || strings.Contains(err.Error(), exampleToken) {
		t.Errorf("ReadTokenFile(TOKEN) returned the error %v, want an error without the token", err)
	}
}
