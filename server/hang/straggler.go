package hang

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// All ranks of a gang step at the same rate, so the straggler is the rank whose own work takes
// longest. A rank can report its work time as the metric "work". Ranks that wait by spinning, as on
// GPUs, must report the metric.
//
// Without the metric, the detector compares CPU demand. CPU demand can differ legitimately, for
// example because rank 0 has extra duties. CPU demand therefore identifies a straggler only if the
// gang has also slowed down.

const (
	stragglerWindow   = time.Minute
	minSlowWindows    = 3    // consecutive slow windows before a straggler is reported
	slowWorkRatio     = 1.15 // minimum ratio of a straggler's work to the median of its role
	slowStepRatio     = 1.10 // minimum ratio of the step time to the attempt's best window
	minExcessCPUMilli = 50   // minimum extra CPU demand, in thousandths of a CPU; less is noise

	workMetricName = "work" // progress value in which a rank reports its work time
)

// Sources of work measurements: reported by the rank, or measured as CPU demand.
const (
	workReported = iota
	workMeasured
)

type runningMean struct{ sum, n float64 }

func (r *rankState) accumulateWork() {
	for source, work := range [...]float64{workReported: r.progress.Values[workMetricName], workMeasured: float64(r.progress.Sample.WorkMilli)} {
		if work > 0 || source == workMeasured && r.progress.Sample.Doing != pb.Doing_DOING_UNSPECIFIED {
			r.work[source].sum += work
			r.work[source].n++
		}
	}
}

// stragglerState compares the ranks of an attempt over consecutive time windows.
type stragglerState struct {
	windowStart time.Duration // start of the current window
	step, ms    int64         // lead rank's step and its time at windowStart; step is 0 before the first window
	bestStepMS  float64       // lowest average step time of any window
	suspect     *pb.Task
	slowWindows int    // consecutive windows with a suspect on one node; counted by node because its ranks alternate
	reason      string // empty until a straggler is confirmed

	savedAtTimeoutMS int64  // Job.SavedMs when slow_after expired; 0 until then
	skipReason       string // why eviction would not help, or empty
	evictTaskID      string // task whose node the attempt should leave, or empty
}

// evaluateStragglerWindow closes the current window once it is complete. A straggler is confirmed
// when the slowest rank is on the same node for minSlowWindows consecutive windows.
func (d *Detector) evaluateStragglerWindow(st *state.State, lead *pb.Task, now time.Duration) {
	s := &d.straggler
	if s.step > 0 && (now-s.windowStart < stragglerWindow || d.step == s.step) {
		return
	}
	all := withoutAuxiliaryTasks(st, lead, d.runningTasks(st, lead))
	if s.step > 0 && d.step > s.step {
		stepMS := float64(d.lastStepMS-s.ms) / float64(d.step-s.step)
		if s.bestStepMS == 0 || stepMS < s.bestStepMS {
			s.bestStepMS = stepMS
		}
		culprit, reason := d.findStraggler(st, all, stepMS)
		if culprit == nil || culprit.NodeId != s.suspect.GetNodeId() {
			s.slowWindows, s.reason, s.savedAtTimeoutMS, s.skipReason, s.evictTaskID = 0, "", 0, "", ""
		}
		if culprit != nil {
			if s.suspect, s.slowWindows = culprit, s.slowWindows+1; s.slowWindows == minSlowWindows {
				d.queueEvent(culprit, "task.slow", reason)
			}
			if s.slowWindows >= minSlowWindows {
				s.reason = reason
			}
		}
	}
	s.windowStart, s.step, s.ms = now, d.step, d.lastStepMS
	for _, seen := range all {
		d.ranks[seen.Task.Rank].work = [2]runningMean{}
	}
}

// decideStragglerEviction decides whether the attempt should leave the straggler's node. The
// straggler must have persisted for the job's slow_after. The job must also have saved a checkpoint
// since then, so that few steps are lost.
func (d *Detector) decideStragglerEviction(st *state.State, jobID string) {
	s, j := &d.straggler, st.Job(jobID)
	after := durationFromMS(j.GetSpec().GetSlowAfterMs())
	if after <= 0 || s.reason == "" || time.Duration(s.slowWindows)*stragglerWindow < after {
		return
	}
	if s.skipReason = reasonToSkipEviction(st, s.suspect); s.skipReason != "" {
		return
	}
	if s.savedAtTimeoutMS == 0 {
		s.savedAtTimeoutMS = max(j.SavedMs, 1)
	} else if j.SavedMs > s.savedAtTimeoutMS {
		s.evictTaskID = s.suspect.Id
	}
}

// reasonToSkipEviction returns why leaving the task's node would not help, based on the previous
// attempt. It returns "" if eviction may help.
func reasonToSkipEviction(st *state.State, task *pb.Task) string {
	before := st.Attempt(task.JobId, task.Epoch-1)
	switch prevTask := st.Task(before.GetCauseTask()); {
	case before.GetEviction() != pb.EvictionKind_EVICTION_KIND_SLOW || prevTask == nil:
	case prevTask.NodeId == task.NodeId:
		return "the job already tried to move off the slow node, but no other node was available; to make the job wait for another node, run: llmos drain NODE"
	case prevTask.Rank == task.Rank:
		return "the same rank was also slow on another node, so the job will not be moved; check how much work the program assigns to that rank"
	}
	return ""
}

// remedy describes what will happen to a job with a straggler, or what the job's owner can do.
func (s *stragglerState) remedy(j *pb.Job) string {
	after := durationFromMS(j.GetSpec().GetSlowAfterMs())
	switch {
	case after <= 0:
		return "to move off slow nodes automatically, set slow_after in the job file; to move off this node manually, run: llmos drain NODE"
	case s.skipReason != "":
		return s.skipReason
	case s.savedAtTimeoutMS > 0:
		return "the job will move off the slow node at its next checkpoint"
	}
	return fmt.Sprintf("the job will move off the slow node at the first checkpoint after the slowdown has lasted %s", after)
}

// StragglerToEvict returns the task whose node the attempt should leave, and the reason. taskID is
// empty if no eviction is due.
func (d *Detector) StragglerToEvict(epoch uint64) (taskID, reason string) {
	if d.epoch != epoch || d.straggler.reason == "" {
		return "", ""
	}
	return d.straggler.evictTaskID, d.straggler.reason
}

// findStraggler returns the straggler of the current window and a description, or nil if there is
// no straggler. stepMS is the window's average step time.
func (d *Detector) findStraggler(st *state.State, all []TaskObservation, stepMS float64) (*pb.Task, string) {
	if busiest, work, median := d.busiestRank(all, workReported); busiest != nil {
		if work < median*slowWorkRatio {
			return nil, ""
		}
		return busiest.Task, fmt.Sprintf("%s is slow: its compute time per step is %.0f%% longer than that of the other ranks", busiest.describeRank(st), 100*(work/median-1))
	}
	busiest, work, median := d.busiestRank(all, workMeasured)
	if busiest == nil || work < median*slowWorkRatio || work < median+minExcessCPUMilli || stepMS < d.straggler.bestStepMS*slowStepRatio {
		return nil, ""
	}
	return busiest.Task, fmt.Sprintf("%s is slow: steps take %.0f%% longer than before, and the rank's CPU demand is %.2f cores, compared with %.2f for the other ranks",
		busiest.describeRank(st), 100*(stepMS/d.straggler.bestStepMS-1), work/1000, median/1000)
}

// busiestRank returns the rank with the highest ratio of work to the median of its role, along with
// both values. busiest is nil if no role has measurements for two ranks.
func (d *Detector) busiestRank(all []TaskObservation, source int) (busiest *TaskObservation, work, median float64) {
	for len(all) > 0 { // all is grouped by role
		n := slices.IndexFunc(all, func(s TaskObservation) bool { return s.Task.Role != all[0].Task.Role })
		if n < 0 {
			n = len(all)
		}
		var works []float64
		var top *TaskObservation
		highest := -1.0
		for i := range all[:n] {
			if m := d.ranks[all[i].Task.Rank].work[source]; m.n > 0 {
				if works = append(works, m.sum/m.n); m.sum/m.n > highest {
					top, highest = &all[i], m.sum/m.n
				}
			}
		}
		if slices.Sort(works); len(works) > 1 {
			if roleMedian := works[(len(works)-1)/2]; busiest == nil || highest*median > work*roleMedian {
				busiest, work, median = top, highest, roleMedian
			}
		}
		all = all[n:]
	}
	return busiest, work, median
}
