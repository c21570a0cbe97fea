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
	waiting, busy, moving     = pb.Doing_DOING_WAITING, pb.Doing_DOING_BUSY, pb.Doing_DOING_MOVING
	kernel, stopped, debugged = pb.Doing_DOING_KERNEL, pb.Doing_DOING_STOPPED, pb.Doing_DOING_DEBUGGED
)

// gang simulates a job with four ranks on four nodes for a Detector. Each rank reports its activity
// every five seconds, and rank 0 also reports training steps.
type gang struct {
	t       *testing.T
	log     *fsm.FSM
	watch   Detector
	now     time.Duration
	doing   [4]pb.Doing
	pause   [4]string
	work    [4]int64
	told    [4]float64
	mute    [4]bool
	step    int64
	toldMS  int64
	remarks []string
	epoch   uint64
}

func newGang(t *testing.T, hungAfter time.Duration) *gang {
	return newGangOf(t, &pb.JobSpec{HungAfterMs: hungAfter.Milliseconds()})
}

// newGangOf returns a running gang. The caller sets the failure policy in spec, and newGangOf fills
// in the other fields.
func newGangOf(t *testing.T, spec *pb.JobSpec) *gang {
	g := &gang{t: t, log: fsm.New(), now: time.Minute, doing: [4]pb.Doing{waiting, waiting, waiting, waiting}}
	g.apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion}}}})
	for i := range 5 {
		id := fmt.Sprint("n-", i)
		g.apply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, Addr: id + ":7301",
			CpuMilli: 4000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20009}}}})
	}
	spec.Name, spec.Kind = "train", pb.JobKind_JOB_KIND_BATCH
	if spec.Roles == nil {
		spec.Roles = []*pb.RoleSpec{{Name: "w", Count: 4, Command: []string{"x"}, Resources: &pb.Resources{}}}
	}
	g.apply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "r", User: "u", Spec: spec}}})
	g.begin("n-0", "n-1", "n-2", "n-3")
	return g
}

// begin starts the job's next attempt on the given nodes.
func (g *gang) begin(nodes ...string) {
	g.epoch++
	placed := &pb.GangPlacement{JobId: "train-1", Epoch: g.epoch}
	for _, id := range nodes {
		placed.Tasks = append(placed.Tasks, &pb.TaskPlacement{NodeId: id})
	}
	placed.Tasks[0].Ports = []int32{20000}
	g.apply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{placed}}}})
	g.report(pb.TaskState_TASK_STATE_RUNNING)
}

// report applies the same task state to all ranks.
func (g *gang) report(is pb.TaskState) {
	for i := range 4 {
		g.apply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: g.log.State().Task(g.taskID(i)).NodeId,
			Reports: []*pb.TaskReport{{TaskId: g.taskID(i), Epoch: g.epoch, State: is}}}}})
	}
}

func (g *gang) taskID(rank int) string { return fmt.Sprint("train-1.e", g.epoch, ".r", rank) }

func (g *gang) apply(c *pb.Command) {
	g.t.Helper()
	if r := g.log.Apply(g.log.State().Index()+1, &pb.Entry{TimeMs: g.now.Milliseconds(), Commands: []*pb.Command{c}})[0]; r.Fault != nil {
		g.t.Fatal(r.Fault)
	}
}

// run advances time by up to d, with the given number of training steps per sample. It returns the
// time after which the detector aborted the attempt, or 0 if the attempt is still running.
func (g *gang) run(d time.Duration, steps int64) time.Duration {
	for began := g.now; g.now-began < d; {
		g.now += sampleInterval
		if steps > 0 {
			g.step, g.toldMS = g.step+steps, g.now.Milliseconds()
		}
		for _, i := range []int{3, 2, 1, 0} {
			p := &pb.Progress{Pause: g.pause[i], Values: map[string]float64{workMetricName: g.told[i]},
				Sample: &pb.Sample{TimeMs: g.now.Milliseconds(), Doing: g.doing[i], WorkMilli: g.work[i]}}
			if i == 0 {
				p.Step, p.TimeMs = g.step, g.toldMS
			}
			if !g.mute[i] {
				g.watch.Observe(g.log.State(), g.log.State().Task(g.taskID(i)), p, Timestamp{g.now, g.now.Milliseconds()})
			}
		}
		for _, c := range g.watch.TakeEventCommands() {
			g.apply(c)
			g.remarks = append(g.remarks, c.GetRemark().TaskId+": "+c.GetRemark().Message)
		}
		if g.watch.HangReason(g.epoch) != "" {
			return g.now - began
		}
	}
	return 0
}

func (g *gang) why() string { return g.watch.Explain(g.log.State().Job("train-1")).GetReason() }

func TestHangReasonNamesBlockingRank(t *testing.T) {
	for want, doing := range map[string][4]pb.Doing{
		"rank 2 on n-2 is stopped by a signal; the other ranks are waiting for this rank":                            {waiting, waiting, stopped, waiting},
		"rank 1 on n-1 is blocked in the kernel, along with 1 other rank; the other ranks are waiting for this rank": {waiting, kernel, waiting, kernel},
		"rank 3 on n-3 is busy; the other ranks are waiting for this rank":                                           {waiting, waiting, waiting, busy},
		"rank 0 on n-0 is sleeping; the other ranks are busy, which is typical of ranks that wait on a GPU":          {waiting, busy, busy, busy},
		"all 4 ranks are waiting, either for each other or for an external event":                                    {waiting, waiting, waiting, waiting},
		"all 4 ranks are busy":                 {busy, busy, busy, busy},
		"rank 1 on n-1 is stopped by a signal": {moving, stopped, waiting, waiting},
	} {
		g := newGang(t, 20*time.Second)
		g.run(time.Minute, 10)
		g.doing = doing
		if after := g.run(time.Hour, 0); after != 20*time.Second || g.watch.HangReason(1) != "no training step reported for 20s since step 120: "+want {
			t.Errorf("after %s: %q, want %q", after, g.watch.HangReason(1), want)
		}
		if g.watch.HangReason(2) != "" {
			t.Error("the next attempt hangs")
		}
	}
}

func TestStallDiagnosisNamesRankWithLowestTrainingStep(t *testing.T) {
	g := newGang(t, 0)
	st := g.log.State()
	var all []TaskObservation
	for i, step := range []int64{8, 8, 7, 8} {
		all = append(all, TaskObservation{st.Task(g.taskID(i)), &pb.Progress{Step: step, Sample: &pb.Sample{Doing: waiting}}})
	}
	if said, busiest := DiagnoseStall(st, all); said != "rank 2 on n-2 is sleeping; the other ranks are waiting for this rank" || busiest.GetRank() != 2 {
		t.Errorf("%q, of %v", said, busiest)
	}
}

func TestExpectedPausesAreNotTreatedAsHangs(t *testing.T) {
	const after = 20 * time.Second
	for _, c := range []struct {
		why   string
		begin func(*gang)
		lasts time.Duration // time until the attempt is aborted; 0 means never
	}{
		{"rank 2 on n-2 is paused by a debugger", func(g *gang) { g.doing[2] = debugged }, 0},
		{"rank 0 on n-0 is saving", func(g *gang) { g.pause[0], g.doing[0] = "saving", kernel }, maxSaveDuration},
		{"rank 3 on n-3 is evaluating", func(g *gang) { g.pause[3] = "evaluating" }, maxEvalDuration},
		{"rank 1 on n-1 is doing heavy I/O", func(g *gang) { g.doing[1] = moving }, maxHeavyIODuration},
		{"the state of rank 1 on n-1 is unknown, because the node is unreachable", func(g *gang) {
			g.mute[1] = true
			g.apply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-1", State: pb.NodeState_NODE_STATE_SILENT}}})
		}, maxUnobservedDuration},
	} {
		g := newGang(t, after)
		g.run(time.Minute, 10)
		c.begin(g)
		if g.run(time.Minute, 0); g.why() != "no training step reported for 1m0s since step 120: "+c.why || len(g.remarks) > 0 {
			t.Errorf("why: %q, want %q; remarks %q", g.why(), c.why, g.remarks)
		}
		ended := g.run(3*time.Hour, 0)
		if ended > 0 {
			ended += time.Minute
		}
		if ended < c.lasts || ended > c.lasts+after {
			t.Errorf("%s: given up after %s, want %s", c.why, ended, c.lasts)
		}
	}
}

func TestHangDetectionResumesAfterPauseEnds(t *testing.T) {
	g := newGang(t, 20*time.Second)
	g.run(time.Minute, 10)
	g.pause[3] = "evaluating" // Rank 3 announces a pause and never reports again.
	g.run(time.Minute, 0)
	g.run(time.Minute, 10)
	g.doing[2] = debugged
	g.run(time.Minute, 0)
	g.doing[2] = waiting
	if after := g.run(time.Hour, 0); after != 20*time.Second {
		t.Errorf("given up %s after the debugger has let go", after)
	}
}

func TestSlowFirstTrainingStepsAreNotTreatedAsHang(t *testing.T) {
	g := newGang(t, 20*time.Second)
	g.run(15*time.Second, 1)
	if after := g.run(time.Hour, 0); after != 0 {
		t.Errorf("given up after %s", after)
	}
}

func TestStallIsReportedOnce(t *testing.T) {
	g := newGang(t, 0)
	g.run(time.Minute, 10)
	g.doing[2] = stopped
	want := []string{"train-1.e1.r2: no training step reported for 30s since step 120: rank 2 on n-2 is stopped by a signal; the other ranks are waiting for this rank"}
	if after := g.run(time.Hour, 0); after != 0 || !slices.Equal(g.remarks, want) || g.why() == "" {
		t.Errorf("given up after %s; remarks %q; why %q", after, g.remarks, g.why())
	}
	if g.run(sampleInterval, 1); g.why() != "" {
		t.Errorf("it goes on, and %s", g.why())
	}
}

func TestDetectorIdentifiesStragglerRank(t *testing.T) {
	for _, c := range []struct {
		name  string
		work  [4]int64
		told  [4]float64
		steps int64
		lasts time.Duration
		want  string
	}{
		{"by what ranks tell", [4]int64{1000, 1000, 1000, 1000}, [4]float64{1, 1, 1.3, 1.02}, 10, 5 * time.Minute,
			"rank 2 on n-2 is slow: its compute time per step is 30% longer than that of the other ranks"},
		{"by what is measured", [4]int64{400, 410, 390, 900}, [4]float64{}, 5, 5 * time.Minute,
			"rank 3 on n-3 is slow: steps take 100% longer than before, and the rank's CPU demand is 0.90 cores, compared with 0.40 for the other ranks"},
		{"rank 0 has chores", [4]int64{900, 400, 400, 400}, [4]float64{}, 10, time.Hour, ""},
		{"all are slower", [4]int64{900, 910, 890, 950}, [4]float64{}, 5, time.Hour, ""},
		{"for a moment", [4]int64{400, 410, 390, 900}, [4]float64{}, 5, time.Minute, ""},
	} {
		g := newGang(t, 0)
		g.work = [4]int64{400, 400, 400, 400}
		g.run(3*time.Minute, 10)
		g.work, g.told = c.work, c.told
		if g.run(c.lasts, c.steps); g.why() != c.want || len(g.remarks) != min(1, len(c.want)) {
			t.Errorf("%s: %q; remarks %q", c.name, g.why(), g.remarks)
		}
		g.work, g.told = [4]int64{400, 400, 400, 400}, [4]float64{}
		if g.run(3*time.Minute, 10); g.why() != "" {
			t.Errorf("%s: it is over, and %s", c.name, g.why())
		}
	}
}

func TestAuxiliaryRanksAreNotBlamed(t *testing.T) {
	g := newGangOf(t, &pb.JobSpec{HungAfterMs: 20_000, Roles: []*pb.RoleSpec{
		{Name: "trainer", Count: 2, Command: []string{"x"}, Resources: &pb.Resources{}},
		{Name: "engine", Count: 2, Command: []string{"x"}, Resources: &pb.Resources{}, Auxiliary: true}}})
	g.work = [4]int64{400, 400, 400, 400}
	g.run(3*time.Minute, 10)
	g.work[3] = 900
	if g.run(5*time.Minute, 5); g.why() != "" {
		t.Errorf("a busy auxiliary rank is reported: %s", g.why())
	}
	g.doing = [4]pb.Doing{waiting, busy, busy, busy}
	g.run(time.Hour, 0)
	if got, want := g.watch.HangReason(1), "rank 1 on n-1 is busy"; !strings.Contains(got, want) {
		t.Errorf("got %q, want a reason with %q", got, want)
	}
}
