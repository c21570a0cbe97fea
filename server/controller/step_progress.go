package controller

import (
	pb "llmos/proto/llmos/v1"
)

// stepProgress tracks the training steps that a job's tasks report. The data is kept only in the
// leader's memory, so a new leader starts over. All timestamps come from the agent's clock.
type stepProgress struct {
	epoch       uint64
	done, total int64 // completed and total steps; total is 0 if unknown
	lastStepMS  int64 // time of the latest step report

	profiledStep, profiledMS int64 // last step included in the throughput profile, and its time

	rank      int32 // rank whose steps are tracked: the lowest rank that reports steps
	firstStep int64 // first step observed in this attempt, reported at firstMS
	firstMS   int64
}

// record applies a task's progress report.
func (s *stepProgress) record(task *pb.Task, p *pb.Progress) {
	if p.Step <= 0 || p.TimeMs <= 0 {
		return
	}
	if s.epoch != task.Epoch || task.Rank < s.rank || s.firstMS == 0 || p.Step < s.done {
		*s = stepProgress{epoch: task.Epoch, rank: task.Rank, firstStep: p.Step, firstMS: p.TimeMs}
	}
	if task.Rank == s.rank && p.Step >= s.done {
		s.done, s.total, s.lastStepMS = p.Step, p.Steps, p.TimeMs
	}
}

// msPerStep returns the mean step duration in this attempt, or 0 if there is not enough data.
func (s *stepProgress) msPerStep() float64 {
	if s.done <= s.firstStep || s.lastStepMS <= s.firstMS {
		return 0
	}
	return float64(s.lastStepMS-s.firstMS) / float64(s.done-s.firstStep)
}

// maxRemainingMS caps the estimated remaining time at 100 years, because the step counts that a job
// reports are not validated.
const maxRemainingMS = 100 * 365 * 24 * 3600 * 1000

// remainingMS returns the time that the remaining steps will take at this attempt's mean rate. ok
// is false if the total step count or the rate is unknown.
func (s *stepProgress) remainingMS(epoch uint64) (ms int64, ok bool) {
	perUnit := s.msPerStep()
	if s.epoch != epoch || s.total <= 0 || perUnit == 0 {
		return 0, false
	}
	return int64(min(float64(max(0, s.total-s.done))*perUnit, maxRemainingMS)), true
}
