package hang

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// All ranks of a gang take their steps at one pace, so the straggler is who waits least: his own work takes longest. Ranks may tell how
// long theirs took, and have to where they wait by spinning, as on GPUs. Else the time counts in which they wanted a processor. That may
// differ for good reasons, as rank 0 has chores, so it names somebody only in a gang that has become slower.

const (
	window       = time.Minute
	windowsNamed = 3    // in a row
	overMedian   = 1.15 // of the others of its role
	overBest     = 1.10 // a step, beside the attempt's best window
	measuredMin  = 50   // thousandths of a processor by which it is more, at least: below that is noise

	workName = "work" // the value by which a rank tells it
)

// The grounds of a comparison.
const (
	told = iota
	measured
)

type mean struct{ sum, n float64 }

func (r *rank) addWork() {
	for ground, work := range [...]float64{told: r.said.Values[workName], measured: float64(r.said.Sample.WorkMilli)} {
		if work > 0 || ground == measured && r.said.Sample.Doing != pb.Doing_DOING_UNSPECIFIED {
			r.work[ground].sum += work
			r.work[ground].n++
		}
	}
}

// stragglers is the comparison of an attempt's ranks, window by window.
type stragglers struct {
	began    time.Duration // the window
	step, ms int64         // the lead's then; 0: no window has begun
	best     float64       // milliseconds of a step
	suspect  *pb.Task
	windows  int    // in a row, in which the suspect was of its node: the ranks of a slow host take turns at being the slowest
	sentence string // empty: nobody is named

	dueSavedMS int64  // when the job had last saved as its patience ended; 0: that has not
	stays      string // why the job does not leave the node all the same; empty: it may
	left       string // ID of the task whose node the attempt is to leave; empty: none
}

// compare ends a window when it is time, and names who was slowest in several.
func (w *Watch) compare(st *state.State, lead *pb.Task, now time.Duration) {
	s := &w.slow
	if s.step > 0 && (now-s.began < window || w.step == s.step) {
		return
	}
	all := w.running(st, lead)
	if s.step > 0 && w.step > s.step {
		pace := float64(w.movedMS-s.ms) / float64(w.step-s.step)
		if s.best == 0 || pace < s.best {
			s.best = pace
		}
		culprit, sentence := w.slowest(st, all, pace)
		if culprit == nil || culprit.NodeId != s.suspect.GetNodeId() {
			s.windows, s.sentence, s.dueSavedMS, s.stays, s.left = 0, "", 0, "", ""
		}
		if culprit != nil {
			if s.suspect, s.windows = culprit, s.windows+1; s.windows == windowsNamed {
				w.remark(st, culprit, "task.slow", sentence)
			}
			if s.windows >= windowsNamed {
				s.sentence = sentence
			}
		}
	}
	s.began, s.step, s.ms = now, w.step, w.movedMS
	for _, seen := range all {
		w.ranks[seen.Task.Rank].work = [2]mean{}
	}
}

// leave decides whether an attempt leaves the node of its straggler: once it has had him for as long as its job allows, and has saved since,
// so that few steps are done again.
func (w *Watch) leave(st *state.State, jobID string) {
	s, j := &w.slow, st.Job(jobID)
	after := millis(j.GetSpec().GetSlowAfterMs())
	if after <= 0 || s.sentence == "" || time.Duration(s.windows)*window < after {
		return
	}
	if s.stays = useless(st, s.suspect); s.stays != "" {
		return
	}
	if s.dueSavedMS == 0 {
		s.dueSavedMS = max(j.SavedMs, 1)
	} else if j.SavedMs > s.dueSavedMS {
		s.left = s.suspect.Id
	}
}

// useless says why it would not help to leave the node of a task, as the attempt before has shown; empty: it may.
func useless(st *state.State, task *pb.Task) string {
	before := st.Attempt(task.JobId, task.Epoch-1)
	switch was := st.Task(before.GetCauseTask()); {
	case before.GetEviction() != pb.EvictionKind_EVICTION_KIND_SLOW || was == nil:
	case was.NodeId == task.NodeId:
		return "the job has left that node once and found no other; llmos drain has it wait for one"
	case was.Rank == task.Rank:
		return "the rank was slow on another node too, so the job stays; look at what the program gives it to do"
	}
	return ""
}

// remedy says what becomes of a job with a straggler, or what its owner can do.
func (s *stragglers) remedy(j *pb.Job) string {
	after := millis(j.GetSpec().GetSlowAfterMs())
	switch {
	case after <= 0:
		return "llmos drain has the job go on without that node; a job that says slow_after leaves it by itself"
	case s.stays != "":
		return s.stays
	case s.dueSavedMS > 0:
		return "the job leaves that node at its next checkpoint"
	}
	return fmt.Sprintf("the job leaves that node at the first checkpoint after %s of this", after)
}

// Slow gives the task whose node an attempt is to leave, and why; empty: none.
func (w *Watch) Slow(epoch uint64) (taskID, why string) {
	if w.epoch != epoch || w.slow.sentence == "" {
		return "", ""
	}
	return w.slow.left, w.slow.sentence
}

// slowest gives the straggler of a window in which steps took so many milliseconds; nil: it had none.
func (w *Watch) slowest(st *state.State, all []Seen, pace float64) (*pb.Task, string) {
	if who, work, median := w.most(all, told); who != nil {
		if work < median*overMedian {
			return nil, ""
		}
		return who.Task, fmt.Sprintf("%s is slow: its own work in a step takes %.0f %% longer than the others'", who.name(st), 100*(work/median-1))
	}
	who, work, median := w.most(all, measured)
	if who == nil || work < median*overMedian || work < median+measuredMin || pace < w.slow.best*overBest {
		return nil, ""
	}
	return who.Task, fmt.Sprintf("%s is slow: steps take %.0f %% longer than they did, and it wants %.2f processors while the others want %.2f",
		who.name(st), 100*(pace/w.slow.best-1), work/1000, median/1000)
}

// most gives who worked most beside the others of its role, and their median; nil: no two can be compared.
func (w *Watch) most(all []Seen, ground int) (who *Seen, work, median float64) {
	for len(all) > 0 { // ranks come role by role
		n := slices.IndexFunc(all, func(s Seen) bool { return s.Task.Role != all[0].Task.Role })
		if n < 0 {
			n = len(all)
		}
		var works []float64
		var top *Seen
		highest := -1.0
		for i := range all[:n] {
			if m := w.ranks[all[i].Task.Rank].work[ground]; m.n > 0 {
				if works = append(works, m.sum/m.n); m.sum/m.n > highest {
					top, highest = &all[i], m.sum/m.n
				}
			}
		}
		if slices.Sort(works); len(works) > 1 {
			if usual := works[(len(works)-1)/2]; who == nil || highest*median > work*usual {
				who, work, median = top, highest, usual
			}
		}
		all = all[n:]
	}
	return who, work, median
}
