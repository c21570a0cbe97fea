package consensus

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestRaftLoggerSuppressesRepeatedErrors(t *testing.T) {
	var out bytes.Buffer
	log := newRaftLogger(slog.New(slog.NewTextHandler(&out, nil)))
	for range 5 {
		log.Error("failed to heartbeat to", "peer", "b")
		log.With("id", "c").Error("failed to heartbeat to", "peer", "c")
	}
	log.Info("entering follower state", "follower", hclog.Fmt("%d", 3))
	if n := strings.Count(out.String(), "\n"); n != 2 {
		t.Errorf("the logger wrote %d lines, want one for each of 2 peers:\n%s", n, out.String())
	}
}
