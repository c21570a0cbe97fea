package runcmd

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestBadRankErrorOfSignalCommandQuotesJob(t *testing.T) {
	const want = `invalid task "train.x"`
	for _, args := range [][]string{{"train.x", "USR1"}, {"USR1", "train.x"}} {
		if _, err := parseSignalArgs(&pb.SignalJobRequest{}, "", args); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("parseSignalArgs(%q) returned %v, want an error that contains %q", args, err, want)
		}
	}
}
