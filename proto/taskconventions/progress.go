package taskconventions

import (
	"bytes"
	"math"
	"strconv"
	"strings"

	"llmos/proto/limits"
)

// This file parses the progress lines that tasks print, such as "@llmos step=120 steps=400
// loss=1.83". Agents use the lines to track tasks, and servers to build charts. Agents record a
// task's resource usage in the same format, in a separate log.

const (
	// ProgressPrefix is the first word of a progress line.
	ProgressPrefix = "@llmos"
	// CheckpointKeyword is the second word of a line that announces a completed checkpoint. Such a
	// line is not a progress line.
	CheckpointKeyword = "checkpoint"
	// PhaseSaving and PhaseEvaluating are the words that can follow ProgressPrefix, with nothing
	// else on the line, to explain why the next step will be late.
	PhaseSaving, PhaseEvaluating = "saving", "evaluating"
	// MaxProgressLineBytes is the maximum length of a progress line.
	MaxProgressLineBytes = 4 << 10
	// UsageLogSuffix is appended to a task ID to form the ID of the task's resource usage log.
	UsageLogSuffix = ".use"
)

// IsStepCounter reports whether the named value is an integer step count.
func IsStepCounter(name string) bool { return name == "step" || name == "steps" }

// ParsePausePhase returns PhaseSaving or PhaseEvaluating if line announces that phase, and ""
// otherwise.
func ParsePausePhase(line string) string {
	for _, what := range [...]string{PhaseSaving, PhaseEvaluating} {
		if line == ProgressPrefix+" "+what {
			return what
		}
	}
	return ""
}

// ParseProgressLine calls emit for each name=value pair in a progress line, in order. It passes
// step counters in count and all other metrics in value. Malformed pairs are ignored, and invalid
// UTF-8 in a name is replaced. ok is false if line is not a progress line.
func ParseProgressLine(line string, emit func(name string, count int64, value float64)) (ok bool) {
	rest, found := strings.CutPrefix(line, ProgressPrefix)
	if !found || rest == "" || rest[0] != ' ' && rest[0] != '\t' || ParsePausePhase(line) != "" {
		return false
	}
	values, first := 0, true
	for pair := range strings.FieldsSeq(rest) {
		if first && pair == CheckpointKeyword {
			return false
		}
		first = false
		name, text, found := strings.Cut(pair, "=")
		name = strings.ToValidUTF8(name, "\uFFFD")
		if !found || name == "" || len(name) > limits.ProgressNameBytes {
			continue
		}
		if IsStepCounter(name) {
			if n, err := strconv.ParseInt(text, 10, 64); err == nil && n >= 0 {
				emit(name, n, 0)
			}
			continue
		}
		f, err := strconv.ParseFloat(text, 64)
		if err != nil || math.IsNaN(f) || math.IsInf(f, 0) || values >= limits.ProgressValues {
			continue // JSON cannot represent NaN or infinity
		}
		values++
		emit(name, 0, f)
	}
	return true
}

// ProgressScanner finds the lines that start with ProgressPrefix in a stream of output chunks. It
// buffers at most one line.
type ProgressScanner struct {
	line []byte
	skip bool // the current line is too long or lacks the prefix
}

// Scan processes the next chunk of output. It calls found for each matching line that ends in
// chunk. line excludes the line ending, and end is the offset in chunk just after the newline.
func (s *ProgressScanner) Scan(chunk []byte, found func(line string, end int)) {
	for at := 0; at < len(chunk); {
		length := bytes.IndexByte(chunk[at:], '\n')
		ended := length >= 0
		if !ended {
			length = len(chunk) - at
		}
		if !s.skip {
			s.line = append(s.line, chunk[at:at+min(length, MaxProgressLineBytes+1-len(s.line))]...)
			known := min(len(s.line), len(ProgressPrefix))
			s.skip = len(s.line) > MaxProgressLineBytes || string(s.line[:known]) != ProgressPrefix[:known]
		}
		if !ended {
			return
		}
		at += length + 1
		if !s.skip && len(s.line) > 0 {
			found(strings.TrimRight(string(s.line), "\r"), at)
		}
		s.line, s.skip = s.line[:0], false
	}
}
