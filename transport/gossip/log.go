package gossip

import (
	"bytes"
	"context"
	"log"
	"log/slog"
	"strings"
)

// newMemberlistLogger returns a logger that forwards memberlist's output to slog at reduced levels.
// Most memberlist errors are routine, such as an unreachable peer or a packet encrypted with the
// wrong key.
func newMemberlistLogger(to *slog.Logger) *log.Logger { return log.New(slogWriter{to}, "", 0) }

type slogWriter struct{ to *slog.Logger }

var logLevels = []struct {
	mark  string
	level slog.Level
}{
	{"[DEBUG] ", slog.LevelDebug},
	{"[INFO] ", slog.LevelDebug},
	{"[WARN] ", slog.LevelInfo},
	{"[ERR] ", slog.LevelInfo},
	{"[ERROR] ", slog.LevelInfo},
}

// Write logs one line in memberlist's format, "[LEVEL] memberlist: text".
func (w slogWriter) Write(line []byte) (int, error) {
	text := string(bytes.TrimSpace(line))
	level := slog.LevelDebug
	for _, l := range logLevels {
		if rest, ok := strings.CutPrefix(text, l.mark); ok {
			level, text = l.level, rest
			break
		}
	}
	w.to.Log(context.Background(), level, "gossip: "+strings.TrimPrefix(text, "memberlist: "))
	return len(line), nil
}
