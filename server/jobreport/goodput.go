package jobreport

import "slices"

// This file computes goodput. It divides the time for which a training job had devices allocated
// into useful steps and the various kinds of overhead. Each step counts as useful once: if a step
// was repeated after a failure, only the last execution counts. The code is pure and works on
// AttemptTimeline values.

// Phase is a category of a job's allocated time.
type Phase int

// The phases, in the order in which an attempt passes through them.
const (
	PhasePreparing        Phase = iota // fetching files, images and the checkpoint
	PhaseStarting                      // tasks are running but have not started a step
	PhaseUsefulSteps                   // steps that were not repeated later
	PhaseRepeatedSteps                 // steps that a later attempt repeated
	PhaseCheckpointing                 // extra time in steps that wrote a checkpoint
	PhaseStalled                       // no step for much longer than a step usually takes
	PhaseDetectingFailure              // from the last step until the first rank ended
	PhaseStopping                      // from then until all ranks ended
	PhaseUnknown                       // the tasks reported no steps, or the log is lost
	numPhases
)

// AttemptTimeline holds the known events of one attempt of a job. Times are Unix milliseconds, and
// 0 means that the event has not happened.
type AttemptTimeline struct {
	Epoch           uint64
	Width           int64 // allocated devices, or tasks if the job uses no devices
	Placed          int64
	Running         int64 // when the last task started running
	FirstTaskEnded  int64 // when the first task ended
	Ended           int64
	ResumedStep     int64 // step of the checkpoint resumed from; 0 if none or unknown
	Steps           []StepSample
	CheckpointTimes []int64 // when checkpoints were reported, ascending
}

// StepSample records that a task reported step Number at time At.
type StepSample struct{ At, Number int64 }

// PhaseDurations holds the time spent in each phase, in milliseconds.
type PhaseDurations [numPhases]int64

// Sum returns the total time of all phases.
func (d *PhaseDurations) Sum() (sum int64) {
	for _, ms := range d {
		sum += ms
	}
	return sum
}

// AttemptBreakdown is the time that one attempt spent in each phase.
type AttemptBreakdown struct {
	Width int64
	PhaseDurations
}

// BreakDownAttempts divides each attempt's time into phases. attempts must be sorted by epoch. An
// attempt that has not ended is counted up to now.
func BreakDownAttempts(attempts []AttemptTimeline, now int64) []AttemptBreakdown {
	breakdowns := make([]AttemptBreakdown, len(attempts))
	kept := int64(1) << 62 // later attempts repeated every step after this one
	for i, a := range slices.Backward(attempts) {
		breakdowns[i] = AttemptBreakdown{Width: a.Width, PhaseDurations: computePhaseDurations(&a, kept, now)}
		if first, ok := a.startingStep(); ok {
			kept = min(kept, first)
		}
	}
	return breakdowns
}

// startingStep returns the last step that was complete before the attempt started. ok is false if
// the attempt reported no steps.
func (a *AttemptTimeline) startingStep() (step int64, ok bool) {
	if len(a.Steps) == 0 {
		return 0, false
	}
	if a.ResumedStep > 0 && a.ResumedStep < a.Steps[0].Number {
		return a.ResumedStep, true
	}
	return max(0, a.Steps[0].Number-a.medianStepRate().steps), true
}

// computePhaseDurations assigns every moment of an attempt to one phase. Steps up to kept are
// useful, and later steps were repeated.
func computePhaseDurations(a *AttemptTimeline, kept, now int64) (t PhaseDurations) {
	c := timeCursor{at: a.Placed, end: effectiveEndTime(a.Placed, a.Ended, now)}
	if a.Running == 0 {
		t[PhasePreparing] = c.advanceTo(c.end)
		return t
	}
	t[PhasePreparing] = c.advanceTo(a.Running)
	firstTaskEnd := a.FirstTaskEnded
	if firstTaskEnd == 0 {
		firstTaskEnd = c.end
	}
	if len(a.Steps) == 0 {
		t[PhaseUnknown] = c.advanceTo(firstTaskEnd)
		t[PhaseStopping] = c.advanceTo(c.end)
		return t
	}
	rate := a.medianStepRate()
	first := a.Steps[0]
	t[PhaseStarting] = c.advanceTo(first.At - rate.ms)
	prevStep, _ := a.startingStep()
	for _, s := range a.Steps {
		from := c.at
		a.attributeInterval(&t, rate, prevStep, s.Number, kept, from, c.advanceTo(s.At))
		prevStep = s.Number
	}
	if a.FirstTaskEnded == 0 && a.Ended == 0 { // still running: the next step is in progress or stalled
		from := c.at
		a.attributeInterval(&t, rate, prevStep, prevStep, kept, from, c.advanceTo(c.end))
	}
	t[PhaseDetectingFailure] = c.advanceTo(firstTaskEnd)
	t[PhaseStopping] = c.advanceTo(c.end)
	return t
}

// attributeInterval adds the interval between two step reports to t. The interval starts at time
// began, lasts elapsed milliseconds, and covers the steps after from, up to to.
func (a *AttemptTimeline) attributeInterval(t *PhaseDurations, rate stepRate, from, to, kept, began, elapsed int64) {
	if extra := elapsed - rate.durationOf(to-from); extra > 0 {
		switch {
		case a.hasCheckpointBetween(began, began+elapsed):
			t[PhaseCheckpointing] += extra
			elapsed -= extra
		case extra > minStallMS && extra > stallStepFactor*rate.durationOf(to-from):
			t[PhaseStalled] += extra
			elapsed -= extra
		}
	}
	repeated := int64(0)
	switch {
	case from >= kept:
		repeated = elapsed
	case to > kept:
		repeated = elapsed * (to - kept) / (to - from)
	}
	t[PhaseRepeatedSteps] += repeated
	t[PhaseUsefulSteps] += elapsed - repeated
}

// An interval counts as a stall, not as a slow step, if the extra time exceeds both minStallMS and
// stallStepFactor times the usual duration.
const (
	minStallMS      = 10_000
	stallStepFactor = 4
)

func (a *AttemptTimeline) hasCheckpointBetween(from, to int64) bool {
	i, _ := slices.BinarySearch(a.CheckpointTimes, from+1)
	return i < len(a.CheckpointTimes) && a.CheckpointTimes[i] <= to
}

// timeCursor moves through an attempt's time range. It never moves backward, even though agents'
// clocks differ.
type timeCursor struct{ at, end int64 }

// advanceTo moves the cursor forward to at, but not past the end, and returns the elapsed time.
func (c *timeCursor) advanceTo(at int64) int64 {
	at = min(max(at, c.at), c.end)
	elapsed := at - c.at
	c.at = at
	return elapsed
}

func effectiveEndTime(placed, ended, now int64) int64 {
	if ended == 0 {
		ended = now
	}
	return max(placed, ended)
}

// stepRate is the typical number of steps and milliseconds between two step reports.
type stepRate struct{ steps, ms int64 }

// durationOf returns the typical time for the given number of steps, in milliseconds.
func (r stepRate) durationOf(steps int64) int64 { return r.ms * max(steps, 1) / r.steps }

// medianStepRate returns the median steps and time between reports. Without enough samples, it
// returns one step in zero time.
func (a *AttemptTimeline) medianStepRate() stepRate {
	var steps, elapsed []int64
	for i := 1; i < len(a.Steps); i++ {
		if n := a.Steps[i].Number - a.Steps[i-1].Number; n > 0 {
			steps, elapsed = append(steps, n), append(elapsed, max(0, a.Steps[i].At-a.Steps[i-1].At))
		}
	}
	if len(steps) == 0 {
		return stepRate{steps: 1}
	}
	slices.Sort(steps)
	slices.Sort(elapsed)
	return stepRate{steps: steps[len(steps)/2], ms: elapsed[len(elapsed)/2]}
}
