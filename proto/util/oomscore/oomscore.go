// Package oomscore sets oom_score_adj so that the kernel's OOM killer kills tasks first and llmos
// processes last. Memory limits are enforced separately, by agent/exec/cgroup.
package oomscore

import (
	"os"
	"strconv"
	"strings"
)

// Values for oom_score_adj. The kernel adds the value to a process's share of memory, measured in
// thousandths.
const (
	MemoryLimitedTask = 500 // for a task that has its own memory limit
	UnlimitedTask     = 900 // for a task without a memory limit
	protectedScore    = -800
)

const scoreAdjPath = "/proc/self/oom_score_adj"

// Protect lowers the OOM score of this process and its future children so that the kernel kills
// them last. Lowering the score requires root. Without root the score is unchanged, and tasks still
// have higher scores.
func Protect() {
	if current, ok := readScore(); ok && current > protectedScore {
		_ = writeScore(protectedScore)
	}
}

// StartKillable temporarily raises this process's OOM score to score and calls start. A process
// created by start inherits the score from its first instruction. The previous score is restored
// before StartKillable returns.
func StartKillable(score int, start func()) {
	previous, ok := readScore()
	if ok && previous < score && writeScore(score) == nil {
		defer func() { _ = writeScore(previous) }()
	}
	start()
}

func readScore() (int, bool) {
	text, err := os.ReadFile(scoreAdjPath)
	if err != nil {
		return 0, false
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(text)))
	return n, err == nil
}

func writeScore(score int) error { return os.WriteFile(scoreAdjPath, []byte(strconv.Itoa(score)), 0) }
