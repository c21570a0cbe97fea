package hang

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
)

const (
	doingWaiting, doingBusy, doingMoving     = pb.Doing_DOING_WAITING, pb.Doing_DOING_BUSY, pb.Doing_DOING_MOVING
	doingKernel, doingStopped, doingDebugged = pb.Doing_DOING_KERNEL, pb.Doing_DOING_STOPPED, pb.Doing_DOING_DEBUGGED
)

// simulatedJob simulates a job with four ranks on four nodes for a Detector. Each rank reports its
// activity every five seconds, and rank 0 also reports training steps.
type simulatedJob struct {
	t                 *testing.T
	log               *fsm.FSM
	detector          Detector
	now               time.Duration
	doing             [4]pb.Doing
	pause             [4]string
	work              [4]int64
	reportedStepTimes [4]float64
	mute              [4]bool
	step              int64
	reportsSteps      [4]bool     // whether a rank other than rank 0 reports the steps too
	lastReports       [4][2]int64 // step and time of such a rank's latest report
	toldMS            int64
	remarks           []string
	epoch             uint64
}

func newSimulatedJob(t *testing.T, hungAfter time.Duration) *simulatedJob {
	return newSimulatedJobWithSpec(t, &pb.JobSpec{HungAfterMs: hungAfter.Milliseconds()})
}

// newSimulatedJobWithSpec returns a running job. The caller sets the failure policy in spec,
// and this function fills in the other fields.
func newSimulatedJobWithSpec(t *testing.T, spec *pb.JobSpec) *simulatedJob {
	g := &simulatedJob{t: t, log: fsm.New(), now: time.Minute, doing: [4]pb.Doing{doingWaiting, doingWaiting, doingWaiting, doingWaiting}}
	g.applyCommand(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion}}}})
	for i := range 5 {
		id := fmt.Sprint("n-", i)
		g.applyCommand(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, Addr: id + ":7301",
			CpuMilli: 4000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20009}}}})
	}
	spec.Name, spec.Kind = "train", pb.JobKind_JOB_KIND_BATCH
	if spec.Roles == nil {
		spec.Roles = []*pb.RoleSpec{{Name: "w", Count: 4, Command: []string{"x"}, Resources: &pb.Resources{}}}
	}
	g.applyCommand(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "r", User: "u", Spec: spec}}})
	g.startAttempt("n-0", "n-1", "n-2", "n-3")
	return g
}

// startAttempt starts the job's next attempt on the given nodes.
func (g *simulatedJob) startAttempt(nodes ...string) {
	g.epoch++
	placed := &pb.GangPlacement{JobId: "train-1", Epoch: g.epoch}
	for _, id := range nodes {
		placed.Tasks = append(placed.Tasks, &pb.TaskPlacement{NodeId: id})
	}
	placed.Tasks[0].Ports = []int32{20000}
	g.applyCommand(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{placed}}}})
	g.reportTaskState(pb.TaskState_TASK_STATE_RUNNING)
}

// reportTaskState applies the same task state to all ranks.
func (g *simulatedJob) reportTaskState(is pb.TaskState) {
	for i := range 4 {
		g.applyCommand(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: g.log.State().Task(g.taskID(i)).NodeId,
			Reports: []*pb.TaskReport{{TaskId: g.taskID(i), Epoch: g.epoch, State: is}}}}})
	}
}

func (g *simulatedJob) taskID(rank int) string { return fmt.Sprint("train-1.e", g.epoch, ".r", rank) }

func (g *simulatedJob) applyCommand(c *pb.Command) {
	g.t.Helper()
	if r := g.log.Apply(g.log.State().Index()+1, &pb.Entry{TimeMs: g.now.Milliseconds(), Commands: []*pb.Command{c}})[0]; r.Fault != nil {
		g.t.Fatalf("Apply() of a test command failed: %v", r.Fault)
	}
}

// advanceTime advances time by up to d, with the given number of training steps per sample. It
// returns the time after which the detector aborted the attempt, or 0 if the attempt is still
// running.
func (g *simulatedJob) advanceTime(d time.Duration, steps int64) time.Duration {
	for began := g.now; g.now-began < d; {
		g.now += sampleInterval
		if steps > 0 {
			g.step, g.toldMS = g.step+steps, g.now.Milliseconds()
		}
		for _, i := range []int{3, 2, 1, 0} {
			p := &pb.Progress{Pause: g.pause[i], Values: map[string]float64{workMetricName: g.reportedStepTimes[i]},
				Sample: &pb.Sample{TimeMs: g.now.Milliseconds(), Doing: g.doing[i], WorkMilli: g.work[i]}}
			if i == 0 {
				p.Step, p.TimeMs = g.step, g.toldMS
			} else {
				if g.reportsSteps[i] {
					g.lastReports[i] = [2]int64{g.step, g.toldMS}
				}
				p.Step, p.TimeMs = g.lastReports[i][0], g.lastReports[i][1]
			}
			if !g.mute[i] {
				g.detector.Observe(g.log.State(), g.log.State().Task(g.taskID(i)), p, Timestamp{g.now, g.now.Milliseconds()})
			}
		}
		for _, c := range g.detector.TakeEventCommands() {
			g.applyCommand(c)
			g.remarks = append(g.remarks, c.GetRemark().TaskId+": "+c.GetRemark().Message)
		}
		if g.detector.HangReason(g.epoch) != "" {
			return g.now - began
		}
	}
	return 0
}

func (g *simulatedJob) explainedReason() string {
	return g.detector.Explain(g.log.State().Job("train-1")).GetReason()
}

func TestRankThatStopsWhileOthersContinueIsNamedOnce(t *testing.T) {
	g := newSimulatedJob(t, 20*time.Second)
	g.reportsSteps = [4]bool{true, true, true, true}
	g.advanceTime(time.Minute, 10)
	if len(g.remarks) != 0 {
		t.Fatalf("a healthy job has the remarks %q, want none", g.remarks)
	}
	g.reportsSteps[2] = false
	if after := g.advanceTime(5*time.Minute, 10); after != 0 {
		t.Errorf("the detector aborted the attempt after %v, want no abort while steps advance", after)
	}
	if len(g.remarks) != 1 || !strings.HasPrefix(g.remarks[0], "train-1.e1.r2: rank 2 on n-2 has reported no training step") {
		t.Errorf("the remarks are %q, want one about rank 2", g.remarks)
	}
}

func TestSlowReportingAndAuxiliaryRanksAreNotLeftBehind(t *testing.T) {
	g := newSimulatedJobWithSpec(t, &pb.JobSpec{Roles: []*pb.RoleSpec{
		{Name: "trainer", Count: 3, Command: []string{"x"}, Resources: &pb.Resources{}},
		{Name: "engine", Count: 1, Command: []string{"x"}, Resources: &pb.Resources{}, Auxiliary: true}}})
	for i := range 12 {
		g.reportsSteps[1], g.reportsSteps[3] = true, i < 2
		g.advanceTime(sampleInterval, 10)
		g.reportsSteps[1] = false
		g.advanceTime(2*time.Minute, 10)
	}
	if len(g.remarks) != 0 {
		t.Errorf("the remarks are %q, want none", g.remarks)
	}
}

func TestRanksLeftBehindDoNotHideLaterStall(t *testing.T) {
	g := newSimulatedJob(t, 0)
	g.reportsSteps = [4]bool{true, true, true, true}
	g.advanceTime(time.Minute, 10)
	g.reportsSteps = [4]bool{}
	g.advanceTime(5*time.Minute, 10)
	if len(g.remarks) != maxLeftBehindEventsPerAttempt {
		t.Fatalf("the remarks are %q, want %d", g.remarks, maxLeftBehindEventsPerAttempt)
	}
	for range maxEventsPerAttempt {
		g.advanceTime(5*time.Minute, 0)
		g.advanceTime(time.Minute, 10)
	}
	if got := len(g.remarks) - maxLeftBehindEventsPerAttempt; got != maxEventsPerAttempt {
		t.Errorf("the detector reported %d stalls, want %d", got, maxEventsPerAttempt)
	}
}

func TestHangReasonNamesBlockingRank(t *testing.T) {
	for want, doing := range map[string][4]pb.Doing{
		"rank 2 on n-2 is stopped by a signal; the other ranks are waiting for this rank":                            {doingWaiting, doingWaiting, doingStopped, doingWaiting},
		"rank 1 on n-1 is blocked in the kernel, along with 1 other rank; the other ranks are waiting for this rank": {doingWaiting, doingKernel, doingWaiting, doingKernel},
		"rank 3 on n-3 is busy; the other ranks are waiting for this rank":                                           {doingWaiting, doingWaiting, doingWaiting, doingBusy},
		"rank 0 on n-0 is sleeping; the other ranks are busy, which is typical of ranks that wait on a GPU":          {doingWaiting, doingBusy, doingBusy, doingBusy},
		"all 4 ranks are waiting, either for each other or for an external event":                                    {doingWaiting, doingWaiting, doingWaiting, doingWaiting},
		"all 4 ranks are busy":                 {doingBusy, doingBusy, doingBusy, doingBusy},
		"rank 1 on n-1 is stopped by a signal": {doingMoving, doingStopped, doingWaiting, doingWaiting},
	} {
		g := newSimulatedJob(t, 20*time.Second)
		g.advanceTime(time.Minute, 10)
		g.doing = doing
		if after := g.advanceTime(time.Hour, 0); after != 20*time.Second || g.detector.HangReason(1) != "no training step reported for 20s since step 120: "+want {
			t.Errorf("the detector aborted the attempt after %s with reason %q, want 20s and a reason that ends with %q", after, g.detector.HangReason(1), want)
		}
		if g.detector.HangReason(2) != "" {
			t.Error("HangReason() of the next attempt is set, want it empty")
		}
	}
}

func TestStallDiagnosisNamesRankWithLowestTrainingStep(t *testing.T) {
	g := newSimulatedJob(t, 0)
	st := g.log.State()
	var all []TaskObservation
	for i, step := range []int64{8, 8, 7, 8} {
		all = append(all, TaskObservation{st.Task(g.taskID(i)), &pb.Progress{Step: step, Sample: &pb.Sample{Doing: doingWaiting}}})
	}
	if reason, busiest := DiagnoseStall(st, all); reason != "rank 2 on n-2 is sleeping; the other ranks are waiting for this rank" || busiest.GetRank() != 2 {
		t.Errorf("DiagnoseStall() = %q, %v, want rank 2 reported as sleeping", reason, busiest)
	}
}

func TestExpectedPausesAreNotTreatedAsHangs(t *testing.T) {
	const after = 20 * time.Second
	for _, c := range []struct {
		why   string
		begin func(*simulatedJob)
		lasts time.Duration // time until the attempt is aborted; 0 means never
	}{
		{"rank 2 on n-2 is paused by a debugger", func(g *simulatedJob) { g.doing[2] = doingDebugged }, 0},
		{"rank 0 on n-0 is saving", func(g *simulatedJob) { g.pause[0], g.doing[0] = "saving", doingKernel }, maxSaveDuration},
		{"rank 3 on n-3 is evaluating", func(g *simulatedJob) { g.pause[3] = "evaluating" }, maxEvalDuration},
		{"rank 1 on n-1 is doing heavy I/O", func(g *simulatedJob) { g.doing[1] = doingMoving }, maxHeavyIODuration},
		{"the state of rank 1 on n-1 is unknown, because the node is unreachable", func(g *simulatedJob) {
			g.mute[1] = true
			g.applyCommand(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-1", State: pb.NodeState_NODE_STATE_SILENT}}})
		}, maxUnobservedDuration},
	} {
		g := newSimulatedJob(t, after)
		g.advanceTime(time.Minute, 10)
		c.begin(g)
		if g.advanceTime(time.Minute, 0); g.explainedReason() != "no training step reported for 1m0s since step 120: "+c.why || len(g.remarks) > 0 {
			t.Errorf("stall reason = %q, want it to end with %q; remarks = %q, want none", g.explainedReason(), c.why, g.remarks)
		}
		ended := g.advanceTime(3*time.Hour, 0)
		if ended > 0 {
			ended += time.Minute
		}
		if ended < c.lasts || ended > c.lasts+after {
			t.Errorf("%s: the detector aborted the attempt after %s, want about %s", c.why, ended, c.lasts)
		}
	}
}

func TestHangDetectionResumesAfterPauseEnds(t *testing.T) {
	g := newSimulatedJob(t, 20*time.Second)
	g.advanceTime(time.Minute, 10)
	g.pause[3] = "evaluating" // Rank 3 announces a pause and never reports again.
	g.advanceTime(time.Minute, 0)
	g.advanceTime(time.Minute, 10)
	g.doing[2] = doingDebugged
	g.advanceTime(time.Minute, 0)
	g.doing[2] = doingWaiting
	if after := g.advanceTime(time.Hour, 0); after != 20*time.Second {
		t.Errorf("the detector aborted the attempt %s after the debugger detached, want 20s", after)
	}
}

func TestSlowFirstTrainingStepsAreNotTreatedAsHang(t *testing.T) {
	g := newSimulatedJob(t, 20*time.Second)
	g.advanceTime(15*time.Second, 1)
	if after := g.advanceTime(time.Hour, 0); after != 0 {
		t.Errorf("the detector aborted the attempt after %s during its first steps, want no abort", after)
	}
}

func TestStallIsReportedOnce(t *testing.T) {
	g := newSimulatedJob(t, 0)
	g.advanceTime(time.Minute, 10)
	g.doing[2] = doingStopped
	want := []string{"train-1.e1.r2: no training step reported for 30s since step 120: rank 2 on n-2 is stopped by a signal; the other ranks are waiting for this rank"}
	if after := g.advanceTime(time.Hour, 0); after != 0 || !slices.Equal(g.remarks, want) || g.explainedReason() == "" {
		t.Errorf("the detector aborted after %s with remarks %q and reason %q, want no abort, a reason and remarks %q", after, g.remarks, g.explainedReason(), want)
	}
	if g.advanceTime(sampleInterval, 1); g.explainedReason() != "" {
		t.Errorf("stall reason after training resumed = %q, want none", g.explainedReason())
	}
}

func TestDetectorIdentifiesStragglerRank(t *testing.T) {
	for _, c := range []struct {
		name              string
		work              [4]int64
		reportedStepTimes [4]float64
		steps             int64
		lasts             time.Duration
		want              string
	}{
		{"by what ranks tell", [4]int64{1000, 1000, 1000, 1000}, [4]float64{1, 1, 1.3, 1.02}, 10, 5 * time.Minute,
			"rank 2 on n-2 is slow: its compute time per step is 30% longer than that of the other ranks"},
		{"by what is measured", [4]int64{400, 410, 390, 900}, [4]float64{}, 5, 5 * time.Minute,
			"rank 3 on n-3 is slow: steps take 100% longer than before, and the rank's CPU demand is 0.90 cores, compared with 0.40 for the other ranks"},
		{"rank 0 has chores", [4]int64{900, 400, 400, 400}, [4]float64{}, 10, time.Hour, ""},
		{"all are slower", [4]int64{900, 910, 890, 950}, [4]float64{}, 5, time.Hour, ""},
		{"for a moment", [4]int64{400, 410, 390, 900}, [4]float64{}, 5, time.Minute, ""},
	} {
		g := newSimulatedJob(t, 0)
		g.work = [4]int64{400, 400, 400, 400}
		g.advanceTime(3*time.Minute, 10)
		g.work, g.reportedStepTimes = c.work, c.reportedStepTimes
		if g.advanceTime(c.lasts, c.steps); g.explainedReason() != c.want || len(g.remarks) != min(1, len(c.want)) {
			t.Errorf("%s: straggler reason = %q with remarks %q, want %q with one remark for a straggler", c.name, g.explainedReason(), g.remarks, c.want)
		}
		g.work, g.reportedStepTimes = [4]int64{400, 400, 400, 400}, [4]float64{}
		if g.advanceTime(3*time.Minute, 10); g.explainedReason() != "" {
			t.Errorf("%s: straggler reason after the slowdown ended = %q, want none", c.name, g.explainedReason())
		}
	}
}

func TestAuxiliaryRanksAreNotBlamed(t *testing.T) {
	g := newSimulatedJobWithSpec(t, &pb.JobSpec{HungAfterMs: 20_000, Roles: []*pb.RoleSpec{
		{Name: "trainer", Count: 2, Command: []string{"x"}, Resources: &pb.Resources{}},
		{Name: "engine", Count: 2, Command: []string{"x"}, Resources: &pb.Resources{}, Auxiliary: true}}})
	g.work = [4]int64{400, 400, 400, 400}
	g.advanceTime(3*time.Minute, 10)
	g.work[3] = 900
	if g.advanceTime(5*time.Minute, 5); g.explainedReason() != "" {
		t.Errorf("straggler reason with only a busy auxiliary rank = %q, want none", g.explainedReason())
	}
	g.doing = [4]pb.Doing{doingWaiting, doingBusy, doingBusy, doingBusy}
	g.advanceTime(time.Hour, 0)
	if got, want := g.detector.HangReason(1), "rank 1 on n-1 is busy"; !strings.Contains(got, want) {
		t.Errorf("HangReason() = %q, want it to contain %q", got, want)
	}
}
