package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/server/jobreport"
	"llmos/test/bench/stats"
	"llmos/test/bench/training"
)

// failureCost summarizes the cost of one kind of failure. The durations and the step count are
// medians, except for maxDowntime.
type failureCost struct {
	count, manualKills                            int
	downtime, loadTime, maxDowntime, repeatedTime time.Duration
	repeatedSteps                                 int // steps repeated after the failure
}

func (r runResult) costOf(kind string) (c failureCost) {
	var stood, loaded []time.Duration
	var again []int
	for _, e := range r.recoveries {
		if e.name != kind {
			continue
		}
		stood, loaded, again = append(stood, e.downtime), append(loaded, e.loadTime), append(again, r.repeatedSteps(e.epoch))
		c.count, c.maxDowntime = c.count+1, max(c.maxDowntime, e.downtime)
		if e.killedManually {
			c.manualKills++
		}
	}
	c.downtime, c.loadTime, c.repeatedSteps = stats.Median(stood), stats.Median(loaded), stats.Median(again)
	c.repeatedTime = time.Duration(c.repeatedSteps) * medianStepTime(r.steps)
	return c
}

// repeatedSteps returns the number of steps of attempt epoch that the next attempt repeated.
func (r runResult) repeatedSteps(epoch uint64) int {
	next := slices.IndexFunc(r.steps, func(l training.StepRecord) bool { return l.Epoch > epoch })
	if next <= 0 {
		return 0
	}
	return max(0, r.steps[next-1].Step-r.steps[next].Resumed)
}

// timeBreakdown returns the milliseconds spent in each phase between the first and the last step,
// and the total.
func (r runResult) timeBreakdown() (parts jobreport.PhaseDurations, held int64) {
	last := r.steps[len(r.steps)-1].AtMS
	for _, a := range jobreport.BreakDownAttempts(groupByAttempt(r.steps), last) {
		for part, ms := range a.PhaseDurations {
			parts[part] += ms
		}
	}
	return parts, last - r.steps[0].AtMS
}

// checkpointOverhead returns the extra duration of a step in which the script writes a checkpoint,
// both as a duration and as a percentage of the checkpoint interval.
func (r runResult) checkpointOverhead() (longer time.Duration, percent float64) {
	var took []int64
	for i, l := range r.steps[1:] {
		if before := r.steps[i]; l.Epoch == before.Epoch && l.Saved > before.Saved {
			took = append(took, l.AtMS-before.AtMS)
		}
	}
	longer = max(0, time.Duration(stats.Median(took))*time.Millisecond-medianStepTime(r.steps))
	return longer, 100 * longer.Seconds() / r.checkpointInterval.Seconds()
}

// report formats the cost of each kind of failure and the fraction of time spent on useful steps.
func (r runResult) report() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s; %d failures of rank 0, which saves %d MiB every %v; load %s\n", r.setup.name, r.setup.description, len(r.recoveries), r.stateMiB, r.checkpointInterval, r.loadAverage)
	fmt.Fprintf(&b, "  %-12s %5s %11s %11s %11s %20s\n", "medians", "times", "next step", "of it load", "worst", "steps again")
	for _, kind := range failureKinds {
		c := r.costOf(kind.name)
		if c.count == 0 {
			continue
		}
		fmt.Fprintf(&b, "  %-12s %5d %9.2f s %9.2f s %9.2f s %10d, %6.1f s", kind.name, c.count, c.downtime.Seconds(), c.loadTime.Seconds(), c.maxDowntime.Seconds(), c.repeatedSteps, c.repeatedTime.Seconds())
		if c.manualKills > 0 {
			fmt.Fprintf(&b, "  (%d ended by hand after %v)", c.manualKills, manualKillTimeout)
		}
		fmt.Fprintln(&b)
	}
	parts, held := r.timeBreakdown()
	longer, percent := r.checkpointOverhead()
	fmt.Fprintf(&b, "  steps that count: %.1f %% of %v\n", 100*float64(parts[jobreport.PhaseUsefulSteps])/float64(held), (time.Duration(held) * time.Millisecond).Round(time.Second))
	fmt.Fprintf(&b, "  a step with a save takes %.3f s longer: %.2f %% of the time\n", longer.Seconds(), percent)
	fmt.Fprintf(&b, "  a save is on a second host after %.2f s (median of %d)\n", stats.Median(r.replicationTimes).Seconds(), len(r.replicationTimes))
	return b.String()
}

// comparisonTable formats the results as a table with one column per setup.
func comparisonTable(stories []runResult) string {
	var b strings.Builder
	row := func(name string, cell func(runResult) string) {
		fmt.Fprintf(&b, "  %-28s", name)
		for _, st := range stories {
			fmt.Fprintf(&b, " %12s", cell(st))
		}
		fmt.Fprintln(&b)
	}
	fmt.Fprintf(&b, "To the next step with %d MiB of state, without the script's own loading:\n", stories[0].stateMiB)
	row("", func(st runResult) string { return st.setup.name })
	for _, kind := range failureKinds {
		if stories[0].costOf(kind.name).downtime > 0 {
			row(kind.name, func(st runResult) string {
				c := st.costOf(kind.name)
				return fmt.Sprintf("%.2f s", (c.downtime - c.loadTime).Seconds())
			})
		}
	}
	row("steps done again, median", func(st runResult) string { return fmt.Sprintf("%.1f s", stats.Median(st.repeatedWork()).Seconds()) })
	row("steps done again, most", func(st runResult) string {
		return fmt.Sprintf("%.1f s", slices.Max(append(st.repeatedWork(), 0)).Seconds())
	})
	row("saving", func(st runResult) string {
		_, percent := st.checkpointOverhead()
		return fmt.Sprintf("%.2f %%", percent)
	})
	return b.String()
}

// repeatedWork returns the time spent on repeated steps for each failure that ended an attempt.
func (r runResult) repeatedWork() (all []time.Duration) {
	step := medianStepTime(r.steps)
	for _, e := range r.recoveries {
		if e.epoch > 0 {
			all = append(all, time.Duration(r.repeatedSteps(e.epoch))*step)
		}
	}
	return all
}

// groupByAttempt groups the logged steps into one timeline per attempt.
func groupByAttempt(all []training.StepRecord) (attempts []jobreport.AttemptTimeline) {
	for _, l := range all {
		n := len(attempts)
		if n == 0 || attempts[n-1].Epoch != l.Epoch {
			attempts = append(attempts, jobreport.AttemptTimeline{Epoch: l.Epoch, Width: training.Ranks, Placed: l.AtMS, Running: l.AtMS, ResumedStep: int64(l.Resumed)})
			n++
		}
		a := &attempts[n-1]
		if last := len(a.Steps); last > 0 && l.Saved > 0 && int64(l.Saved) == a.Steps[last-1].Number+1 {
			a.CheckpointTimes = append(a.CheckpointTimes, l.AtMS)
		}
		a.Steps = append(a.Steps, jobreport.StepSample{At: l.AtMS, Number: int64(l.Step)})
		a.FirstTaskEnded, a.Ended = l.AtMS, l.AtMS
	}
	return attempts
}

// medianStepTime returns the median duration of a step.
func medianStepTime(all []training.StepRecord) time.Duration {
	var took []int64
	for i := 1; i < len(all); i++ {
		if all[i].Epoch == all[i-1].Epoch {
			took = append(took, all[i].AtMS-all[i-1].AtMS)
		}
	}
	return time.Duration(stats.Median(took)) * time.Millisecond
}
