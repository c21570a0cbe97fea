package gossip

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
)

func TestMemberlistLoggerHidesDebugAndInfo(t *testing.T) {
	var out bytes.Buffer
	log := newMemberlistLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelInfo})))
	log.Printf("[DEBUG] memberlist: Stream connection from=x")
	log.Printf("[INFO] memberlist: Suspect x has failed")
	log.Printf("[WARN] memberlist: Refuting a dead message")
	log.Printf("[ERR] memberlist: Failed to send")
	got := out.String()
	if strings.Contains(got, "Stream") || strings.Contains(got, "Suspect") {
		t.Errorf("the log contains memberlist's debug or info messages, want them hidden:\n%s", got)
	}
	for _, want := range []string{`level=INFO msg="gossip: Refuting a dead message"`, `level=INFO msg="gossip: Failed to send"`} {
		if !strings.Contains(got, want) {
			t.Errorf("the log lacks the line %s:\n%s", want, got)
		}
	}
}
