package exec

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"llmos/proto/taskconventions"
)

// parseProgress parses a line such as "@llmos step=120 steps=400 loss=1.83". For any other line, ok
// is false.
func parseProgress(line string) (p Progress, ok bool) {
	ok = taskconventions.ParseProgressLine(line, func(name string, count int64, value float64) {
		switch {
		case name == "step":
			p.Step = count
		case name == "steps":
			p.Steps = count
		default:
			p.AddValue(name, value)
		}
	})
	return p, ok
}

// AddValue adds a metric to a report that is being parsed.
func (p *Progress) AddValue(name string, value float64) {
	p.reported = append(p.reported, taskconventions.MetricValue{Name: name, Value: value})
	if !taskconventions.IsFinite(value) {
		return
	}
	if p.Values == nil {
		p.Values = map[string]float64{}
	}
	p.Values[name] = value
}

// Summarize returns the summary of earlier reports with p added. earlier can be nil.
func (p Progress) Summarize(earlier *taskconventions.MetricSummary) *taskconventions.MetricSummary {
	return earlier.With(p.Step, p.reported)
}

// Limits and syntax of checkpoint notices. A status holds only the latest maxCheckpointNotices
// notices.
const (
	maxCheckpointNotices   = 8
	maxCheckpointPathBytes = 1024
	checkpointPathKey      = "path="
)

// parseCheckpointNotice parses a line such as "@llmos checkpoint step=1200 path=ckpt/step-1200".
// The path extends to the end of the line and may contain spaces. For any other line, ok is false.
func parseCheckpointNotice(line string) (t CheckpointNotice, ok bool) {
	rest, found := strings.CutPrefix(line, taskconventions.ProgressPrefix)
	fields := strings.Fields(rest)
	if !found || rest == "" || rest[0] != ' ' && rest[0] != '\t' || len(fields) == 0 || fields[0] != taskconventions.CheckpointKeyword {
		return CheckpointNotice{}, false
	}
	t.Step = -1
	before, path, found := strings.Cut(rest, " "+checkpointPathKey)
	if !found {
		before, path, found = strings.Cut(rest, "\t"+checkpointPathKey)
	}
	for _, pair := range strings.Fields(before) {
		if text, is := strings.CutPrefix(pair, "step="); is {
			if n, err := strconv.ParseInt(text, 10, 64); err == nil && n >= 0 {
				t.Step = n
			}
		}
	}
	t.Path = strings.TrimSpace(path)
	return t, found && t.Path != "" && len(t.Path) <= maxCheckpointPathBytes && utf8.ValidString(t.Path)
}

// progressScanner finds progress lines and checkpoint notices in a task's output.
type progressScanner struct {
	lines        taskconventions.ProgressScanner
	onProgress   func(Progress)
	onCheckpoint func(CheckpointNotice)
}

// handleLine parses a complete line and calls the matching callback.
func (s *progressScanner) handleLine(line string) {
	if t, ok := parseCheckpointNotice(line); ok {
		s.onCheckpoint(t)
	} else if p, ok := parseProgress(line); ok {
		s.onProgress(p)
	} else if what := taskconventions.ParsePausePhase(line); what != "" {
		s.onProgress(Progress{Pause: what})
	}
}

// scan processes the next chunk of output, which may end in the middle of a line.
func (s *progressScanner) scan(piece []byte) {
	s.lines.Scan(piece, func(line string, _ int) { s.handleLine(line) })
}

// mergeWithPrevious combines the report p with the previous report. A pause report keeps the
// previous step and values. The pause lasts until the task reports a different step.
func (p Progress) mergeWithPrevious(before *Progress) *Progress {
	switch {
	case before == nil:
	case p.Pause != "":
		p.Step, p.Steps, p.Values = before.Step, before.Steps, before.Values
	case p.Step == 0 || p.Step == before.Step:
		p.Pause = before.Pause
	}
	return &p
}
