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
		t.Skip("this system has no scores")
	}
	if before >= MemoryLimitedTask {
		t.Skip("whoever started this test offers more already")
	}
	var said []byte
	var err error
	StartKillable(MemoryLimitedTask, func() { said, err = exec.Command("cat", scoreAdjPath).Output() })
	if err != nil || strings.TrimSpace(string(said)) != strconv.Itoa(MemoryLimitedTask) {
		t.Errorf("what is started has the score %s, %v", said, err)
	}
	if after, _ := readScore(); after != before {
		t.Errorf("the score was %d and is %d", before, after)
	}
}
