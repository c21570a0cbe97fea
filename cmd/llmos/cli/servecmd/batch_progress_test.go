package servecmd

import (
	"testing"
	"time"

	"llmos/server/gateway/batch"
	"llmos/test/harness/clitest"
)

func TestBatchCommandFormatsProgressAndSummary(t *testing.T) {
	n := &batchProgress{name: "ask.jsonl", startTime: clitest.FixedNow}
	at := batch.Progress{Requests: 1000, Resumed: 100, Succeeded: 398, Failed: 2, InFlight: 16}
	later := clitest.FixedNow.Add(10 * time.Second)
	for want, got := range map[string]string{
		"ask.jsonl: 400/1000, 30/s, eta 20s, 16 in flight, 2 failed":                          n.statusLine(at, later, 0),
		"ask.jsonl  40%  ━━━━━━━━━───────────────  400/1000  30/s  eta 20s  16 in flight  2…": n.statusLine(at, later, 84),
		"398 of 1000 requests succeeded, 2 failed in 10s":                                     n.summaryLine(at, later),
	} {
		if got != want {
			t.Errorf("the formatted batch status is\n%s, want\n%s", got, want)
		}
	}
}
