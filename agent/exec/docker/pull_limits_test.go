package docker

import (
	"strings"
	"testing"
)

func TestOversizedPullMessageIsRejected(t *testing.T) {
	stream := strings.NewReader(`{"error": "` + strings.Repeat("a", 2*maxPullMessageBytes) + `"}`)
	if err := readPullProgress(stream, nil, nil); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("readPullProgress() = %.200v, want an error about the size", err)
	}
}
