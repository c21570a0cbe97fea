package logstore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
)

func TestLostTaskOutputIsReportedToLogReaders(t *testing.T) {
	const short = "the log of rank 0 is incomplete: the task printed 11 bytes, but the end was lost, probably because the node lost power"
	const unknown = "the log of rank 0 may be incomplete: the node lost power or crashed, and output that had not reached the disk was lost"
	for name, c := range map[string]struct {
		damage   func(segment string) error
		exitLost bool
		note     string
	}{
		"complete":  {damage: func(string) error { return nil }},
		"missing":   {damage: os.Remove, note: short},
		"truncated": {damage: func(s string) error { return os.Truncate(s, 20) }, note: short},
		"zeros":     {damage: func(s string) error { return os.WriteFile(s, make([]byte, 1<<20), 0o600) }, note: short},
		"exit lost": {damage: os.Remove, exitLost: true, note: unknown},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			w, err := tasklog.NewWriter(tasklog.Dir(dir), 0, time.Now)
			if err != nil {
				t.Fatal(err)
			}
			w.CopyFrom(strings.NewReader("first\nlast\n"), false, nil)
			w.Finish(time.Minute, func() {})
			exit := exec.Exit{State: exec.Succeeded, LogEnd: w.End()}
			if c.exitLost {
				exit = exec.Exit{State: exec.Lost}
			}
			segments, _ := filepath.Glob(filepath.Join(tasklog.Dir(dir), "*.log"))
			if err := errors.Join(exec.WriteExit(dir, exit), c.damage(segments[0])); err != nil {
				t.Fatal(err)
			}
			got := &fakeLogStream{}
			s := &logStreamer{dir: dir, send: got.Send, stream: got, reader: tasklog.NewReader(dir, 0), reportLoss: true}
			defer s.reader.Close()
			if err := s.run(false); err != nil || got.note != c.note {
				t.Errorf("the log stream has the note %q (error %v), want %q", got.note, err, c.note)
			}
			cursor := &logCursor{log: taskLog{Dir: dir}}
			defer cursor.close()
			if p, _, err := cursor.readNextPiece(); p.GetEnd() != (c.note == "") || errors.Is(err, errOutputLost) != (c.note != "") {
				t.Errorf("readNextPiece() = %v, %v; want errOutputLost: %v, and the end marker otherwise", p, err, c.note != "")
			}
		})
	}
}
