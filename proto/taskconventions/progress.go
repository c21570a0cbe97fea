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
// step counters in count and all other metrics in value, which can be NaN or infinite. Malformed pairs are ignored, and invalid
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
		if strings.EqualFold(text, "-nan") { // as C's printf writes some NaNs
			f, err = math.NaN(), nil
		}
		if err != nil || values >= limits.ProgressValues {
			continue
		}
		values++
		emit(name, 0, f)
	}
	return true
}

// ProgressScanner finds the lines that start with ProgressPrefix in a stream of output chunks. A
// carriage return also ends a line. A line can start after unfinished output, such as a progress
// bar.
type ProgressScanner struct{ lines lineSplitter }

// lineSplitter splits a stream at line feeds and carriage returns.
type lineSplitter struct {
	tail []byte // the last scanWindowBytes of the unfinished line
}

// scanWindowBytes holds the longest progress line and the byte before that line.
const scanWindowBytes = MaxProgressLineBytes + 1

// Scan processes the next chunk of output. It calls found for each matching line that ends in
// chunk. line excludes the line ending, and end is the offset in chunk just after the first byte of
// the line ending.
func (s *ProgressScanner) Scan(chunk []byte, found func(line string, end int)) {
	s.lines.split(chunk, func(text []byte, end int) {
		if match := findProgressLine(text); match != nil {
			found(string(match), end)
		}
	})
}

// split calls found with the last scanWindowBytes of each line that ends in chunk.
func (s *lineSplitter) split(chunk []byte, found func(text []byte, end int)) {
	end := 0
	for line := range bytes.Lines(chunk) {
		for part := range bytes.SplitAfterSeq(line, []byte{'\r'}) {
			end += len(part)
			text := bytes.TrimRight(part, "\r\n")
			ended := len(text) < len(part)
			text = scanWindow(text)
			if !ended || len(s.tail) > 0 {
				s.tail = append(s.tail, text...)
				s.tail = s.tail[:copy(s.tail, scanWindow(s.tail))]
				text = s.tail
			}
			if ended {
				found(text, end)
				s.tail = s.tail[:0]
			}
		}
	}
}

func scanWindow(text []byte) []byte { return text[max(0, len(text)-scanWindowBytes):] }

// findProgressLine returns the suffix of text that is a progress line, or nil.
func findProgressLine(text []byte) []byte {
	for at := 0; ; at += len(ProgressPrefix) {
		i := bytes.Index(text[at:], []byte(ProgressPrefix))
		if i < 0 {
			return nil
		}
		at += i
		if at == 0 && len(text) <= MaxProgressLineBytes || at > 0 && !quotesLine(text[:at]) && isWellFormed(text[at:]) {
			return text[at:]
		}
	}
}

// quotesLine reports whether the text after before is a quotation. A quotation follows a quote
// character, or the rank that `llmos logs` prints before the output of another job.
func quotesLine(before []byte) bool {
	if bytes.ContainsAny(before[len(before)-1:], "\"'`") {
		return true
	}
	rank, ok := bytes.CutPrefix(before, []byte("["))
	return ok && string(bytes.TrimLeft(rank, "0123456789 ")) == "] "
}

// isWellFormed reports whether line contains only the words of a progress, checkpoint or pause
// line. The check distinguishes such a line from a sentence that mentions ProgressPrefix.
func isWellFormed(line []byte) bool {
	rest := line[len(ProgressPrefix):]
	if len(rest) == 0 || rest[0] != ' ' && rest[0] != '\t' {
		return false
	}
	pairs, checkpoint := 0, false
	for word := range bytes.FieldsSeq(rest) {
		name, value, isPair := bytes.Cut(word, []byte("="))
		switch {
		case pairs == 0 && !checkpoint && string(word) == CheckpointKeyword:
			checkpoint = true
			continue
		case !isPair:
			return pairs == 0 && ParsePausePhase(string(line)) != ""
		case checkpoint && string(name) == "path":
			return true // the path can contain spaces
		case IsStepCounter(string(name)):
			if _, err := strconv.ParseInt(string(value), 10, 64); err != nil {
				return false
			}
		}
		pairs++
	}
	return pairs > 0
}

// PullingImage starts the warning of a task that is pulling its image. The leader applies the job's time
// limit to such a task.
const PullingImage = "pulling image "
