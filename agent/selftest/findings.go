package selftest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// minSuspectRuntime is how long a task must have run for its failure to cast suspicion on the host.
// Bugs in a program usually show up right away.
const minSuspectRuntime = 5 * time.Minute

// crashSignals are the signals that faulty hardware can cause, although program bugs cause them
// too. Other exits are not suspicious: every rank raises SIGABRT when a peer disappears, SIGKILL is
// deliberate, and an ordinary exit code is chosen by the program.
var crashSignals = map[syscall.Signal]string{syscall.SIGSEGV: "SIGSEGV", syscall.SIGBUS: "SIGBUS", syscall.SIGILL: "SIGILL", syscall.SIGFPE: "SIGFPE"}

// suspiciousExitReason describes a task's exit if the exit suggests a hardware problem, and
// otherwise returns "". a is the task's latest assignment from the servers.
func suspiciousExitReason(a *pb.Assignment, e exec.Exit, now time.Time) string {
	start, task := e.StartedMS, a.GetTask()
	if e.State == exec.Lost { // the local start time was lost with the task's record
		start = a.GetAttempt().GetPlacedMs()
	}
	if start == 0 || now.Sub(time.UnixMilli(start)) < minSuspectRuntime {
		return ""
	}
	switch crash := crashSignals[syscall.Signal(e.Code-128)]; { // a shell reports a signal as exit code 128+signal
	case e.State == exec.Lost:
		return fmt.Sprintf("task %s was lost when the host went down", task.GetId())
	case task.GetState() == pb.TaskState_TASK_STATE_LOST:
		return fmt.Sprintf("the host was unreachable while task %s was running", task.GetId())
	case e.State == exec.Failed && !e.Blameless && crash != "":
		return fmt.Sprintf("task %s crashed with %s", task.GetId(), crash)
	}
	return ""
}

// componentKind holds the rules for evaluating the speed of one type of component.
type componentKind struct {
	unit        string  // display unit for speed/1e9
	maxSlowdown float64 // tolerated slowdown factor; well above the effect of heat, other load or heterogeneous cores
	trackBest   bool    // later tests are compared with the best speed recorded
}

var (
	kindCPU    = componentKind{"GFLOP/s", 5, true}
	kindMemory = componentKind{"GB/s", 5, true}
	kindDevice = componentKind{"GFLOP/s", 2, true}
	kindLink   = componentKind{"GB/s", MaxLinkSlowdown, false} // the speed depends on which neighbor is used
)

// MaxLinkSlowdown is the factor by which a network link may be slower than expected before the link
// fails the test.
const MaxLinkSlowdown = 10

// componentResult is the test result of one component.
type componentResult struct {
	name      string
	kind      componentKind
	peerGroup string // devices in the same group should be equally fast; empty if not comparable
	CheckResult
}

// finding is a recorded failure of one component.
type finding struct {
	Message     string `json:"says"`
	NeedsRepair bool   `json:"lasts"` // a passing test does not clear the finding, because wrong results can be intermittent
}

// findings holds the host's recorded failures and best speeds, keyed by component name.
type findings struct {
	Failed map[string]finding `json:"failed"`
	Best   map[string]float64 `json:"best"`
}

func newFindings() findings { return findings{map[string]finding{}, map[string]float64{}} }

// recordResults evaluates the component results of a test, updates f and returns the verdicts.
// Speeds are evaluated only if the host was idle.
func (f findings) recordResults(parts []componentResult, idle bool) (results []*pb.TestedPart) {
	for _, p := range parts {
		r := &pb.TestedPart{Name: p.name, Verdict: pb.TestVerdict_TEST_VERDICT_FAILED}
		expected := max(p.ExpectedSpeed, f.Best[p.name], medianPeerSpeed(parts, p.peerGroup))
		switch {
		case p.Mismatch != "":
			r.Says = p.Mismatch
		case p.SkipReason != "":
			r.Verdict, r.Says = pb.TestVerdict_TEST_VERDICT_UNTRIED, p.SkipReason
		case p.Stuck != "":
			r.Says = p.Stuck
		case !idle || p.Speed == 0:
			r.Verdict, r.Says = pb.TestVerdict_TEST_VERDICT_PASSED, p.Summary+"; speed not evaluated"
		case p.Speed*p.kind.maxSlowdown < expected:
			r.Says = fmt.Sprintf("too slow: measured %s, expected %s", p.kind.formatSpeed(p.Speed), p.kind.formatSpeed(expected))
		default:
			r.Verdict, r.Says = pb.TestVerdict_TEST_VERDICT_PASSED, p.Summary+", at "+p.kind.formatSpeed(p.Speed)
			if !f.Failed[p.name].NeedsRepair {
				delete(f.Failed, p.name)
			}
			if p.kind.trackBest {
				f.Best[p.name] = max(f.Best[p.name], p.Speed)
			}
		}
		if r.Verdict == pb.TestVerdict_TEST_VERDICT_FAILED && !f.Failed[p.name].NeedsRepair {
			f.Failed[p.name] = finding{Message: r.Says, NeedsRepair: p.Mismatch != ""}
		}
		results = append(results, r)
	}
	return results
}

func (k componentKind) formatSpeed(perSecond float64) string {
	if perSecond >= 100e9 {
		return fmt.Sprintf("%.0f %s", perSecond/1e9, k.unit)
	}
	return fmt.Sprintf("%.3g %s", perSecond/1e9, k.unit)
}

// medianPeerSpeed returns the median speed of the components in peerGroup. For an even count, the
// faster of the two middle values is used.
func medianPeerSpeed(parts []componentResult, peerGroup string) float64 {
	var speeds []float64
	for _, p := range parts {
		if peerGroup != "" && p.peerGroup == peerGroup && p.Speed > 0 {
			speeds = append(speeds, p.Speed)
		}
	}
	if len(speeds) == 0 {
		return 0
	}
	slices.Sort(speeds)
	return speeds[len(speeds)/2]
}

// needsRepair reports whether any failure can be cleared only by "llmos repair".
func (f findings) needsRepair() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(f.Failed)), func(x finding) bool { return x.NeedsRepair })
}

func (f findings) failureMessages() (all []string) {
	for _, name := range slices.Sorted(maps.Keys(f.Failed)) {
		all = append(all, name+": "+f.Failed[name].Message)
	}
	return all
}

// unfitReason returns why the host must not take new tasks, or "" if no test has failed.
func (f findings) unfitReason() string {
	if len(f.Failed) == 0 {
		return ""
	}
	until := "a test passes"
	if f.needsRepair() {
		until = "you run llmos repair"
	}
	return fmt.Sprintf("failed a hardware test, and stays unschedulable until %s (%s)", until, strings.Join(f.failureMessages(), "; "))
}
