package oomscore

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

func TestOOMScoreIsRaisedForChildProcessAndThenRestored(t *testing.T) {
	before, ok := readScore()
	if !ok {
		t.Skip("this system has no OOM score adjustment")
	}
	if before >= MemoryLimitedTask {
		t.Skip("the test process already has a higher OOM score")
	}
	var output []byte
	var err error
	StartKillable(MemoryLimitedTask, func() { output, err = exec.Command("cat", scoreAdjPath).Output() })
	if err != nil || strings.TrimSpace(string(output)) != strconv.Itoa(MemoryLimitedTask) {
		t.Errorf("the child process has OOM score %s (error %v), want %d", output, err, MemoryLimitedTask)
	}
	if after, _ := readScore(); after != before {
		t.Errorf("this process has OOM score %d after StartKillable(), want the original %d", after, before)
	}
}
