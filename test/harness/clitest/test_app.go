package clitest

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"llmos/cmd/llmos/cli/clibase"
)

// Rewrite makes CheckGolden update the golden files.
var Rewrite = flag.Bool("rewrite", false, "update the expected output in testdata")

// FixedNow is the fixed current time in these tests.
var FixedNow = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// LockedBuffer is a buffer that is safe for concurrent writes, as a file is.
type LockedBuffer struct {
	mu sync.Mutex
	bytes.Buffer
}

func (s *LockedBuffer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Buffer.Write(b)
}

// NewTestApp returns an app that has no terminal and writes its output to buffers.
func NewTestApp() (a *clibase.App, out, errOut *LockedBuffer) {
	out, errOut = &LockedBuffer{}, &LockedBuffer{}
	return &clibase.App{
		In: strings.NewReader(""), Out: out, ErrOut: errOut, TerminalWidth: func() int { return clibase.DefaultTerminalWidth },
		LookupEnv: func(string) (string, bool) { return "", false }, Getwd: func() (string, error) { return "/here", nil },
		Now: func() time.Time { return FixedNow }, Location: time.UTC,
	}, out, errOut
}

// CheckGolden compares got with the named file in testdata. With -rewrite, it updates the file
// instead.
func CheckGolden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *Rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("the output differs from the golden file %s\ngot:\n%s\nwant:\n%s", path, got, want)
	}
}
