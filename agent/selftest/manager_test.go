package selftest

import (
	"context"
	"fmt"
	"log/slog"
	osexec "os/exec"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// checkDuration is the duration of each check on the fake host. A self-test runs three checks in
// sequence.
const checkDuration = time.Second

// managerHarness is a test harness for a Manager on a fake host with the GPUs g0 and g1. It runs on
// the simulated clock of testing/synctest.
type managerHarness struct {
	*Manager
	t    *testing.T
	stop func()

	lock     sync.Mutex
	outcomes map[string]CheckResult // results by check or GPU; all other checks pass
	did      []string
	why      string
}

func runWithFakeHost(t *testing.T, story func(*managerHarness)) {
	dir, err := datadir.Open(t.TempDir(), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	synctest.Test(t, func(t *testing.T) {
		s := &managerHarness{t: t, outcomes: map[string]CheckResult{}}
		s.startManager(dir)
		defer func() { s.stop() }()
		story(s)
	})
}

func (s *managerHarness) startManager(dir *datadir.Dir) {
	node := &pb.Node{Name: "gpu-1", MemoryBytes: 4 << 30}
	for _, id := range []string{"g0", "g1"} {
		node.Devices = append(node.Devices, &pb.Device{Id: id, Vendor: "nvidia", Model: "H100", Health: pb.DeviceHealth_DEVICE_HEALTH_OK})
	}
	host := Checkers{RunCheck: s.runFakeCheck, CheckLink: func(ctx context.Context) CheckResult { return s.runFakeCheck(ctx, "link", "", 0, false) },
		Simulated: func(context.Context, string) (CheckResult, bool) { return CheckResult{}, false }}
	s.Manager = NewManager(Options{Checkers: host, Node: func() *pb.Node { return node }, Dir: dir, Log: slog.New(slog.DiscardHandler), SetUnfit: func(reason string) {
		s.lock.Lock()
		defer s.lock.Unlock()
		s.why = reason
	}})
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { s.Run(ctx) })
	s.stop = func() { cancel(); running.Wait() }
}

func (s *managerHarness) runFakeCheck(ctx context.Context, part, gpu string, bytes int64, lowPriority bool) CheckResult {
	s.lock.Lock()
	s.did = append(s.did, fmt.Sprint(part, gpu, " ", bytes>>20, " ", lowPriority))
	o, scripted := s.outcomes[part+gpu]
	s.lock.Unlock()
	takes := checkDuration
	if o.SkipReason == "never ends" {
		takes = time.Hour
	}
	select {
	case <-ctx.Done():
		return CheckResult{SkipReason: "the test timed out"}
	case <-time.After(takes):
	}
	if !scripted {
		o = CheckResult{Summary: "right", Speed: 10e9}
	}
	return o
}

func (s *managerHarness) setCheckResult(part string, o CheckResult) {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.outcomes[part] = o
}

// advanceAndCheckTestCountAndFitness advances the clock by duration. It then checks the total number of self-tests
// that have started, and the reason why the node is unfit.
func (s *managerHarness) advanceAndCheckTestCountAndFitness(duration time.Duration, tests int, unfit string) {
	s.t.Helper()
	<-time.After(duration)
	synctest.Wait()
	s.lock.Lock()
	defer s.lock.Unlock()
	if got := strings.Count(strings.Join(s.did, " "), componentCPU); got != tests || s.why != unfit {
		s.t.Fatalf("the manager ran %d self-tests, want %d; the node's unfit reason is %q, want %q", got, tests, s.why, unfit)
	}
}

func newAssignment(job string, epoch uint64, gpu string) *pb.Assignment {
	return &pb.Assignment{Task: &pb.Task{Id: fmt.Sprintf("%s.e%d", job, epoch), JobId: job, Epoch: epoch},
		Allocation: &pb.Allocation{Devices: []*pb.DeviceGrant{{DeviceId: gpu}}}}
}

// admitAndFormat calls AdmitTask, and returns the wait time and the error as text.
func (s *managerHarness) admitAndFormat(a *pb.Assignment) string {
	start := time.Now()
	err := s.AdmitTask(s.t.Context(), a, func(string) {})
	return fmt.Sprint(time.Since(start), " ", err)
}

func (s *managerHarness) checkAdmissionDecision(a *pb.Assignment, want string) {
	s.t.Helper()
	if got := s.admitAndFormat(a); got != want {
		s.t.Fatalf("AdmitTask(%s) = %q, want %q", a.Task.Id, got, want)
	}
}

func crashExitAfter(duration time.Duration) exec.Exit {
	return exec.Exit{State: exec.Failed, Code: 139, Signal: 11, StartedMS: time.Now().Add(-duration).UnixMilli()}
}

func TestExitsThatSuggestHardwareFaultsAreRecognized(t *testing.T) {
	now := time.Now()
	duration := now.Add(-time.Hour).UnixMilli()
	a, replaced := newAssignment("j", 1, "g0"), newAssignment("j", 1, "g0")
	a.Attempt, replaced.Task.State = &pb.Attempt{PlacedMs: duration}, pb.TaskState_TASK_STATE_LOST
	for i, c := range []struct {
		a    *pb.Assignment
		e    exec.Exit
		want string
	}{
		{a, crashExitAfter(time.Hour), "task j.e1 crashed with SIGSEGV"},
		{a, exec.Exit{State: exec.Failed, Code: 135, StartedMS: duration}, "task j.e1 crashed with SIGBUS"},
		{a, exec.Exit{State: exec.Lost}, "task j.e1 was lost when the host went down"},
		{replaced, exec.Exit{State: exec.Stopped, StartedMS: duration}, "the host was unreachable while task j.e1 was running"},
		{a, crashExitAfter(time.Minute), ""},
		{a, exec.Exit{State: exec.Failed, Code: 1, StartedMS: duration}, ""},
		{a, exec.Exit{State: exec.Failed, Code: 134, Signal: 6, StartedMS: duration}, ""},
		{a, exec.Exit{State: exec.Failed, Code: 137, Signal: 9, StartedMS: duration}, ""},
		{a, exec.Exit{State: exec.Failed, Code: 135, Blameless: true, StartedMS: duration}, ""}, // The task failed because the disk was full.
		{a, exec.Exit{State: exec.Stopped, Code: 139, StartedMS: duration}, ""},                 // The task was stopped after a device fault, or crashed while stopping.
		{a, exec.Exit{State: exec.Failed, Code: 139}, ""},
	} {
		if got := suspiciousExitReason(c.a, c.e, now); got != c.want {
			t.Errorf("case %d: suspiciousExitReason() = %q, want %q", i, got, c.want)
		}
	}
}

func TestNewTasksStartOnlyIfNodeSelfTestPasses(t *testing.T) {
	runWithFakeHost(t, func(s *managerHarness) {
		const reason = "failed a hardware test, and stays unschedulable until you run llmos repair (device g0: 2 x 2 = 5)"
		s.setCheckResult("gpug0", CheckResult{Mismatch: "2 x 2 = 5"})
		s.RecordTaskExit(newAssignment("train", 1, "g0"), crashExitAfter(time.Hour))
		other := newAssignment("other", 1, "g0")
		s.checkAdmissionDecision(other, "3s "+reason)
		s.RecordTaskExit(other, exec.Exit{State: exec.Failed})
		// A wrong result keeps the node unfit despite a later passing test, the passage of time or
		// a restart.
		s.setCheckResult("gpug0", CheckResult{Summary: "right", Speed: 10e9})
		if r, err := s.RunTest(s.t.Context()); err != nil || r.Unfit != reason {
			t.Fatalf("RunTest() = %v, %v; want the unfit reason %q", r, err, reason)
		}
		s.stop()
		s.startManager(s.Dir)
		s.advanceAndCheckTestCountAndFitness(24*time.Hour, 2, reason)
		if cleared := s.ClearFailures(); len(cleared) != 1 {
			t.Errorf("ClearFailures() = %v, want 1 cleared failure", cleared)
		}
		s.checkAdmissionDecision(other, "0s <nil>")
		s.advanceAndCheckTestCountAndFitness(0, 2, "")
	})
}

func TestRetryOfCrashedJobPreemptsSelfTest(t *testing.T) {
	runWithFakeHost(t, func(s *managerHarness) {
		s.RecordTaskExit(newAssignment("train", 1, "g0"), crashExitAfter(time.Hour))
		s.advanceAndCheckTestCountAndFitness(postFailureDelay-time.Second, 0, "")
		s.advanceAndCheckTestCountAndFitness(time.Second, 1, "")
		again := newAssignment("train", 2, "g0")
		s.checkAdmissionDecision(again, "0s <nil>") // The self-test is canceled.
		s.advanceAndCheckTestCountAndFitness(24*time.Hour, 1, "")
		s.RecordTaskExit(again, exec.Exit{State: exec.Succeeded})
		s.checkAdmissionDecision(newAssignment("other", 1, "g0"), "3s <nil>")
		s.advanceAndCheckTestCountAndFitness(0, 2, "")
	})
}

// TestRepeatedTaskCrashesTriggerOnlyFewSelfTests simulates a sweep in which a task crashes every ten
// minutes for a day.
func TestRepeatedTaskCrashesTriggerOnlyFewSelfTests(t *testing.T) {
	runWithFakeHost(t, func(s *managerHarness) {
		for i := range 144 {
			a := newAssignment(fmt.Sprint("sweep-", i), 1, "g0")
			s.admitAndFormat(a)
			<-time.After(10 * time.Minute)
			s.RecordTaskExit(a, crashExitAfter(10*time.Minute))
		}
		s.advanceAndCheckTestCountAndFitness(0, 4, "")
	})
}

func TestSelfTestSkipsResourcesUsedByTasks(t *testing.T) {
	runWithFakeHost(t, func(s *managerHarness) {
		s.AdoptTask(newAssignment("busy", 1, "g0"))
		s.setCheckResult("processors", CheckResult{Summary: "right", Speed: 1, ExpectedSpeed: 100})
		r, err := s.RunTest(s.t.Context())
		var result []string
		for _, p := range r.GetParts() {
			result = append(result, p.Says)
		}
		const unjudged = "right; speed not evaluated"
		if want := fmt.Sprint([]string{unjudged, unjudged, "running tasks may be using the network", "in use by task busy.e1", unjudged}); err != nil || fmt.Sprint(result) != want {
			t.Errorf("RunTest() returned the check results %v, %v; want %s", result, err, want)
		}
		if did := strings.Join(s.did, ", "); len(s.did) != 3 || strings.Contains(did, "false") || !strings.Contains(did, "memory 64 true") {
			t.Errorf("the self-test ran the checks %q, want 3 low-priority checks, including one of 64 MiB of memory", did)
		}
	})
}

func TestSlowNodeRecoversAfterPassingRetest(t *testing.T) {
	runWithFakeHost(t, func(s *managerHarness) {
		const reason = "failed a hardware test, and stays unschedulable until a test passes (device g1: too slow: measured 4 GFLOP/s, expected 10 GFLOP/s)"
		s.setCheckResult("gpug1", CheckResult{Speed: 4e9})
		if r, err := s.RunTest(s.t.Context()); err != nil || r.Unfit != reason {
			t.Fatalf("RunTest() = %v, %v; want the unfit reason %q", r, err, reason)
		}
		s.advanceAndCheckTestCountAndFitness(11*time.Minute, 2, reason)
		s.setCheckResult("gpug1", CheckResult{Speed: 6e9})
		s.advanceAndCheckTestCountAndFitness(10*time.Minute, 3, "")
		s.advanceAndCheckTestCountAndFitness(time.Hour, 3, "")
		s.setCheckResult("memory", CheckResult{Speed: 1e9}) // The memory check is now much slower than its earlier result.
		if r, err := s.RunTest(s.t.Context()); err != nil || !strings.Contains(r.Unfit, "(memory: too slow: measured 1 GB/s, expected 10 GB/s)") {
			t.Fatalf("RunTest() = %v, %v; want the node unfit because its memory is too slow", r, err)
		}
	})
}

func TestHungSelfTestDelaysTasksUnderOneMinute(t *testing.T) {
	runWithFakeHost(t, func(s *managerHarness) {
		s.setCheckResult("gpug1", CheckResult{SkipReason: "never ends"})
		s.RecordTaskExit(newAssignment("train", 1, "g0"), crashExitAfter(time.Hour))
		s.checkAdmissionDecision(newAssignment("other", 1, "g0"), "55s <nil>")
		s.advanceAndCheckTestCountAndFitness(time.Hour, 1, "")
	})
}

func TestSelfTestSubprocessHangOrCrashIsReported(t *testing.T) {
	for script, want := range map[string]CheckResult{
		`echo '{"stuck": "so"}'; exec sleep 1000`: {Stuck: "so"},
		`exit 2`: {SkipReason: "the test process exited without a result: exit status 2"},
	} {
		if got := runCheckProcess(t.Context(), osexec.Command("sh", "-c", script)); got != want {
			t.Errorf("runCheckProcess(%q) = %+v, want %+v", script, got, want)
		}
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if got := runCheckProcess(ended, osexec.Command("sleep", "1000")); got.SkipReason != "the test timed out" {
		t.Errorf("runCheckProcess() with a canceled context = %+v, want the skip reason \"the test timed out\"", got)
	}
}
