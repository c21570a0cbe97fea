package hang

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// TaskObservation is a running task together with its latest progress report.
type TaskObservation struct {
	Task     *pb.Task
	Progress *pb.Progress
}

func (o TaskObservation) activity() pb.Doing { return o.Progress.GetSample().GetDoing() }

// silence returns how long before its latest sample the task last reported progress. Both times are
// from the clock of the task's node.
func (o TaskObservation) silence() time.Duration {
	return durationFromMS(max(o.Progress.GetSample().GetTimeMs()-o.Progress.GetTimeMs(), 0))
}

// isAheadOf reports whether o has kept reporting steps since the task stalled stopped.
func (o TaskObservation) isAheadOf(stalled TaskObservation) bool {
	return o.Progress.GetStep() > stalled.Progress.GetStep() && stalled.silence() >= minStallDuration && o.silence() < stalled.silence()/2
}

// withoutAdvancingRanks removes the ranks that still report steps, which neither block nor wait.
func withoutAdvancingRanks(all []TaskObservation) []TaskObservation {
	var longest TaskObservation
	for _, o := range all {
		if o.Progress.GetStep() > 0 && o.silence() > longest.silence() {
			longest = o
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(o TaskObservation) bool { return o.isAheadOf(longest) })
}

func (o TaskObservation) describeRank(st *state.State) string {
	return fmt.Sprintf("rank %d on %s", o.Task.Rank, cmp.Or(st.Node(o.Task.NodeId).GetName(), o.Task.NodeId))
}

// activityPhrases describes each activity, in singular and plural form.
var activityPhrases = map[pb.Doing][2]string{
	pb.Doing_DOING_WAITING:  {"is sleeping", "are sleeping"},
	pb.Doing_DOING_BUSY:     {"is busy", "are busy"},
	pb.Doing_DOING_MOVING:   {"is doing heavy I/O", "are doing heavy I/O"},
	pb.Doing_DOING_KERNEL:   {"is blocked in the kernel", "are blocked in the kernel"},
	pb.Doing_DOING_STOPPED:  {"is stopped by a signal", "are stopped by a signal"},
	pb.Doing_DOING_DEBUGGED: {"is paused by a debugger", "are paused by a debugger"},
}

// DiagnoseStall identifies the rank that blocks a stalled gang and describes that rank's activity.
// reason is empty if no activity is known. culprit is nil if no rank stands out.
func DiagnoseStall(st *state.State, all []TaskObservation) (reason string, culprit *pb.Task) {
	all = slices.DeleteFunc(slices.Clone(all), func(s TaskObservation) bool { return activityPhrases[s.activity()][0] == "" })
	if len(all) == 0 {
		return "", nil
	}
	if stopped := withoutAdvancingRanks(all); len(stopped) < len(all) {
		first := slices.MaxFunc(slices.DeleteFunc(stopped, func(o TaskObservation) bool { return o.Progress.Step == 0 }),
			func(a, b TaskObservation) int { return cmp.Compare(a.silence(), b.silence()) })
		return first.describeRank(st) + " " + activityPhrases[first.activity()][0] + waitChannelSuffix(first) + ", while other ranks continue", first.Task
	}
	blocking := findBlockingRanks(all)
	if len(blocking) == 0 || len(blocking) == len(all) && len(all) > 1 {
		if all[0].activity() == pb.Doing_DOING_WAITING {
			return fmt.Sprintf("all %d ranks are waiting, either for each other or for an external event", len(all)), nil
		}
		return fmt.Sprintf("all %d ranks %s%s", len(all), activityPhrases[all[0].activity()][1], waitChannelSuffix(all[0])), nil
	}
	first := blocking[0]
	reason = first.describeRank(st) + " " + activityPhrases[first.activity()][0] + waitChannelSuffix(first)
	if len(blocking) > 1 {
		reason += fmt.Sprintf(", along with %s", humanize.Plural(len(blocking)-1, "other rank"))
	}
	rest := slices.DeleteFunc(all, func(s TaskObservation) bool {
		return s.activity() == first.activity() && s.Progress.Step == first.Progress.Step
	})
	switch waiting := len(filterByActivity(rest, pb.Doing_DOING_WAITING)); {
	case len(rest) == 0:
	case waiting == len(rest):
		reason += "; the other ranks are waiting for this rank"
	case len(filterByActivity(rest, pb.Doing_DOING_BUSY)) == len(rest):
		reason += "; the other ranks are busy, which is typical of ranks that wait on a GPU"
	}
	return reason, first.Task
}

// findBlockingRanks returns the ranks that most likely block the others. The result is the first
// non-empty group of:
//
//   - Ranks that are held by a debugger, stopped, blocked in the kernel or doing heavy I/O.
//   - Ranks that are behind the newest step.
//   - The smaller group of the sleeping ranks and the busy ranks, because a collective can wait
//     either by sleeping or by spinning.
func findBlockingRanks(all []TaskObservation) []TaskObservation {
	for _, d := range []pb.Doing{pb.Doing_DOING_DEBUGGED, pb.Doing_DOING_STOPPED, pb.Doing_DOING_KERNEL, pb.Doing_DOING_MOVING} {
		if blocking := filterByActivity(all, d); len(blocking) > 0 {
			return blocking
		}
	}
	front := slices.MaxFunc(all, func(a, b TaskObservation) int { return cmp.Compare(a.Progress.Step, b.Progress.Step) }).Progress.Step
	behind := slices.DeleteFunc(slices.Clone(all), func(s TaskObservation) bool { return s.Progress.Step == 0 || s.Progress.Step == front })
	if len(behind) > 0 {
		return filterByActivity(behind, behind[0].activity())
	}
	busy, waiting := filterByActivity(all, pb.Doing_DOING_BUSY), filterByActivity(all, pb.Doing_DOING_WAITING)
	if len(waiting) == 0 || len(busy) > 0 && len(busy) <= len(waiting) {
		return busy
	}
	return waiting
}

func filterByActivity(all []TaskObservation, d pb.Doing) (matching []TaskObservation) {
	for _, s := range all {
		if s.activity() == d {
			matching = append(matching, s)
		}
	}
	return matching
}

// maxWaitChannelBytes is the maximum length of a kernel function name in a message.
const maxWaitChannelBytes = 64

func waitChannelSuffix(s TaskObservation) string {
	if at := s.Progress.GetSample().GetWhere(); at != "" && len(at) <= maxWaitChannelBytes {
		return " (" + at + ")"
	}
	return ""
}

// declaredPause returns the pause phase that a rank has reported. ok is true if the rank is saving
// or evaluating.
func declaredPause(p *pb.Progress) (activity string, ok bool) {
	return p.GetPause(), p.GetPause() == taskconventions.PhaseSaving || p.GetPause() == taskconventions.PhaseEvaluating
}
