package audit

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestManyFailedCallsAddFewShortLines(t *testing.T) {
	dir := t.TempDir()
	l := openTestLog(t, dir)
	req := &pb.FetchContentRequest{NodeId: strings.Repeat("n", 4000), Url: strings.Repeat("u", 60_000)}
	for range maxFailuresPerActor + 990 {
		line := newLine(time.Unix(0, 0))
		line.Actor, line.Method, line.Outcome = "u-ann", "FetchContent", "not found"
		l.recordFailure(line, req)
	}
	l.Close()
	var text []byte
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, name := range files {
		part, _ := os.ReadFile(name)
		text = append(text, part...)
	}
	lines := strings.Count(string(text), "FetchContent")
	if lines != maxFailuresPerActor+1 || len(text) > lines*2000 || !strings.Contains(string(text), `"times":990`) {
		t.Errorf("the log has %d lines with %d bytes, want %d short lines and a count of the rest: %.2000s", lines, len(text), maxFailuresPerActor, text)
	}
}
