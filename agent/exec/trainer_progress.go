package exec

import (
	"maps"
	"sync"

	"llmos/proto/limits"
	"llmos/proto/taskconventions"
)

// TrainerProgress is what the shim has read from the output of a Hugging Face Trainer. A value is never
// modified.
type TrainerProgress struct {
	Progress Progress                       `json:"progress"`
	Metrics  *taskconventions.MetricSummary `json:"metrics"`
	// BestModel is set only in the task's exit record. See TrainerScanner.BestModel.
	BestModel *taskconventions.MetricSummary `json:"best_model,omitempty"`
}

// trainerWatcher reads both output streams of a task. It is safe for concurrent use.
type trainerWatcher struct {
	mu      sync.Mutex
	scanner taskconventions.TrainerScanner
	latest  *TrainerProgress
}

// watchTrainer processes a chunk of output, and publishes any change.
func (s *shim) watchTrainer(chunk []byte, isStderr bool) {
	if !s.spec.ReadsTrainerOutput {
		return
	}
	w := &s.trainer
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.latest
	w.scanner.Scan(chunk, isStderr, func(line string, _ int) { w.addLine(line) })
	step, steps := w.scanner.Steps()
	if w.latest == nil || w.latest == before && step == before.Progress.Step {
		return
	}
	progress := Progress{Step: step, Steps: steps, Values: w.latest.Progress.Values, TimeMS: s.now().UnixMilli()}
	w.latest = &TrainerProgress{Progress: progress, Metrics: w.latest.Metrics.With(step, nil)}
	s.status.update(false, func(st *Status) { st.Trainer = w.latest })
}

// addLine keeps earlier values, so that an evaluation does not hide the training loss.
func (w *trainerWatcher) addLine(line string) {
	p, _ := parseProgress(line)
	next := &TrainerProgress{Progress: Progress{Values: map[string]float64{}}}
	if w.latest != nil {
		next.Metrics = w.latest.Metrics
		maps.Copy(next.Progress.Values, w.latest.Progress.Values)
	}
	next.Metrics = p.Summarize(next.Metrics)
	for _, v := range p.reported {
		delete(next.Progress.Values, v.Name)
		if taskconventions.IsFinite(v.Value) && len(next.Progress.Values) < limits.ProgressValues {
			next.Progress.Values[v.Name] = v.Value
		}
	}
	w.latest = next
}

func (w *trainerWatcher) result() *TrainerProgress {
	w.mu.Lock()
	defer w.mu.Unlock()
	best, ok := parseProgress(w.scanner.BestModel())
	if !ok {
		return w.latest
	}
	var final TrainerProgress
	if w.latest != nil {
		final = *w.latest
	}
	final.BestModel = best.Summarize(&taskconventions.MetricSummary{})
	return &final
}
