package taskconventions

import (
	"bytes"
	"strconv"
	"strings"
)

// This file reads the output of the Hugging Face Trainer, which TRL also uses. The Trainer prints its
// metrics as a Python dictionary on stdout, and its step in a tqdm bar without a label on stderr.

const (
	// AutomaticPrefix starts a progress line that llmos has derived from a Trainer's output.
	AutomaticPrefix = ProgressPrefix + " auto"

	// sitecustomize.py prints these lines when a training ends. Metrics follow bestModelNotice.
	bestModelNotice = "llmos: the Trainer ended with its best model:"
	lastModelNotice = "llmos: the Trainer ended with its last model"

	maxBarBytes = 1024
	cursorUp    = "\x1b[A" // ends a nested bar, such as that of an evaluation
)

// TrainerScanner converts a Trainer's output to progress lines. It keeps at most two partial lines, and
// rejects most other lines by their first bytes. The zero value is ready to use.
type TrainerScanner struct {
	stdout, stderr lineSplitter
	bar            stepCount // the latest bar, which may not be the Trainer's
	training       stepCount
	bestModel      string
}

type stepCount struct{ step, steps int64 }

// Scan processes the next chunk of a stream. It calls found like ProgressScanner.Scan for each
// dictionary, with a line that starts with AutomaticPrefix.
func (s *TrainerScanner) Scan(chunk []byte, isStderr bool, found func(line string, end int)) {
	lines := &s.stdout
	if isStderr {
		lines = &s.stderr
	}
	lines.split(chunk, func(text []byte, end int) {
		if bar, ok := parseBar(text); ok {
			s.setBar(bar)
		} else if values, ok := bytes.CutPrefix(text, []byte(bestModelNotice)); ok {
			s.bestModel = AutomaticPrefix + string(values)
		} else if string(text) == lastModelNotice {
			s.bestModel = ""
		} else if line := s.convertDictionary(text); line != "" {
			found(line, end)
		}
	})
	// tqdm ends a bar only when it draws the next one.
	if bar, ok := parseBar(lines.tail); ok && bar.steps == s.bar.steps {
		s.setBar(bar)
	}
}

// Steps returns the completed and total training steps, or zeros until both a bar and a dictionary have
// appeared.
func (s *TrainerScanner) Steps() (step, steps int64) { return s.training.step, s.training.steps }

// BestModel returns a progress line with the step and the metrics of the checkpoint that the Trainer
// loaded at the end of its latest training, or "" if the Trainer loaded none.
func (s *TrainerScanner) BestModel() string { return s.bestModel }

func (s *TrainerScanner) setBar(bar stepCount) {
	s.bar = bar
	if bar.steps == s.training.steps && bar.step > s.training.step {
		s.training = bar
	}
}

// parseBar parses a line such as " 40%|████      | 4/10 [00:01<00:02, 3.1it/s]".
func parseBar(text []byte) (bar stepCount, ok bool) {
	if len(text) < 5 || text[3] != '%' || text[4] != '|' || len(text) > maxBarBytes || bytes.HasSuffix(text, []byte(cursorUp)) {
		return bar, false
	}
	_, counts, _ := bytes.Cut(text[5:], []byte("| "))
	counts, _, isComplete := bytes.Cut(counts, []byte(" ["))
	done, total, _ := bytes.Cut(counts, []byte("/"))
	step, stepErr := strconv.ParseUint(string(done), 10, 63)
	steps, stepsErr := strconv.ParseUint(string(total), 10, 63)
	return stepCount{int64(step), int64(steps)}, isComplete && stepErr == nil && stepsErr == nil
}

// convertDictionary returns the progress line for text such as {'loss': '2.5', 'epoch': '0.5'}, or "".
// Releases before Transformers 5 print the numbers without quotes.
func (s *TrainerScanner) convertDictionary(text []byte) string {
	text = bytes.TrimPrefix(text, []byte(cursorUp))
	if !bytes.HasPrefix(text, []byte("{'")) || !bytes.HasSuffix(text, []byte("}")) {
		return ""
	}
	has := func(key string) bool { return bytes.Contains(text, []byte(key)) }
	isTraining := has("'epoch': ") && (has("'loss': ") || has("'train_runtime': "))
	isEvaluation := has("'eval_") && (has("'epoch': ") || has("_runtime': "))
	if !isTraining && !isEvaluation {
		return ""
	}
	if isTraining || s.training.steps == 0 && has("'epoch': ") {
		s.training = s.bar
	}
	line := []byte(AutomaticPrefix)
	if s.training.steps > 0 {
		line = strconv.AppendInt(append(line, " step="...), s.training.step, 10)
		line = strconv.AppendInt(append(line, " steps="...), s.training.steps, 10)
	}
	depth := 0
	for item := range strings.SplitSeq(string(text[2:len(text)-1]), ", '") {
		isNested := depth > 0 // such as the score of one class
		depth += strings.Count(item, "{") - strings.Count(item, "}")
		if isNested {
			continue
		}
		name, value, _ := strings.Cut(item, "': ")
		value = strings.Trim(value, "'")
		if _, err := strconv.ParseFloat(value, 64); err == nil && isTrainerMetric(name) {
			line = append(line, " "+name+"="+value...)
		}
	}
	return string(line)
}

// isTrainerMetric omits timings, which would use up the limit on a task's metrics.
func isTrainerMetric(name string) bool {
	return !IsStepCounter(name) && !strings.ContainsAny(name, "= \t") && !strings.HasSuffix(name, "_runtime") && !strings.HasSuffix(name, "steps_per_second")
}
