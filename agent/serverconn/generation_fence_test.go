package serverconn

import (
	"errors"
	"log/slog"
	"testing"

	"llmos/proto/compat"
	"llmos/transport/datadir"
)

// TestAgentRejectsServersFromOlderOrForkedClusterGeneration connects to a series of servers with different
// generations, and restarts the agent before each one.
func TestAgentRejectsServersFromOlderOrForkedClusterGeneration(t *testing.T) {
	path := t.TempDir()
	for _, row := range []struct {
		number uint64
		tag    string
		says   string
	}{
		{0, "", "obeyed"},
		{2, "a", "later"},
		{2, "a", "obeyed"},
		{1, "", "refused"},
		{2, "b", "refused"}, // The same backup was restored twice. The agent follows the restored cluster that it saw first.
		{3, "b", "later"},
		{2, "a", "refused"},
	} {
		dir, err := datadir.Open(path, 0o700)
		if err != nil {
			t.Fatal(err)
		}
		a, err := OpenGenerationFence(dir, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		message := "refused"
		if err := a.Observe("10.0.0.1:7300", compat.NewGeneration(row.number, row.tag)); err == nil {
			message = "obeyed"
		} else if errors.Is(err, ErrNewGeneration) {
			message = "later"
		}
		if message != row.says {
			t.Errorf("the fence classified generation %d (%s) as %q, want %q", row.number, row.tag, message, row.says)
		}
		dir.Close()
	}
}
