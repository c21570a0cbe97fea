package probe_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"pgregory.net/rapid"

	"llmos/agent/probe"
	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected parts of testdata")

var startTime = time.Unix(1_000_000, 0)

// portByName returns the number of a named port. All tasks in these tests use the same ports.
func portByName(name string) int { return map[string]int{"http": 8000, "admin": 8001}[name] }

// scenarioRunner runs a scenario against the probe tracker of one task. Its fake clock advances
// only when a probe is due or answered.
type scenarioRunner struct {
	t     *testing.T
	spec  *pb.ServiceSpec
	watch *probe.Tracker
	now   time.Time
}

// runCommand runs one scenario command and returns its result. The commands are:
//
//	service SPEC             probe a task of this service, given as prototext
//	begin [started] [ready]  start tracking, with the status known to an earlier agent
//	answer [N times] good | void TEXT | TEXT
//	                         answer the next probe with success, no result or failure
func (s *scenarioRunner) runCommand(line string) (output string) {
	verb, rest, _ := strings.Cut(line, " ")
	switch verb {
	case "service":
		s.spec = &pb.ServiceSpec{}
		if err := prototext.Unmarshal([]byte(rest), s.spec); err != nil {
			s.t.Fatal(err)
		}
		return ""
	case "begin":
		s.now = startTime
		known := probe.Status{Started: strings.Contains(rest, "started"), Ready: strings.Contains(rest, "ready")}
		s.watch = probe.NewTracker(probe.NewPlan(s.spec, nil, portByName), known, 0.5, startTime)
		return s.formatStatus()
	case "answer":
		times := 1
		if n, after, found := strings.Cut(rest, " times "); found {
			times, _ = strconv.Atoi(n)
			rest = after
		}
		out := ""
		for i := range times {
			if message := s.answerNextProbe(rest); i == 0 || i == times-1 {
				out += message
			} else if i == 1 {
				out += "...\n"
			}
		}
		return out
	}
	s.t.Fatalf("the scenario file has the unknown command %q", line)
	return ""
}

// answerNextProbe takes the next probe from the tracker and records its result 10 ms later.
func (s *scenarioRunner) answerNextProbe(text string) (output string) {
	q, at, ok := s.watch.NextProbe()
	if !ok {
		return "nothing is asked any more: " + s.formatStatus()
	}
	if at.After(s.now) {
		s.now = at
	}
	probedAt := s.now
	s.now = s.now.Add(10 * time.Millisecond)
	a := probe.Result{OK: text == "good", Message: text}
	if after, void := strings.CutPrefix(text, "void "); void {
		a = probe.Result{Inconclusive: true, Message: after}
	}
	a.Addr = fmt.Sprintf("10.0.0.7:%d", q.Port)
	s.watch.RecordResult(q.Kind, a, probedAt, s.now)
	return fmt.Sprintf("%s %s: %s", probedAt.Sub(startTime), q.Kind, s.formatStatus())
}

func (s *scenarioRunner) formatStatus() string {
	is := s.watch.Status()
	word := "starting"
	switch {
	case is.FailureReason != "":
		word = "FAILED"
	case is.Ready:
		word = "ready"
	case is.Started:
		word = "not ready"
	}
	if is.UnreadyReason != "" {
		word += " (" + is.UnreadyReason + ")"
	}
	return word + "\n"
}

// TestHealthProbeTrackerMatchesScenarioFiles runs the scenarios in testdata/*.txt. Each block
// consists of commands, a line "----", and the expected output up to an empty line. See
// scenarioRunner.runCommand for the commands.
func TestHealthProbeTrackerMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) returned no scenario files (error %v), want at least 1", err)
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		s := &scenarioRunner{t: t}
		var out strings.Builder
		for block := range strings.SplitSeq(strings.TrimRight(string(source), "\n"), "\n\n") {
			commands, want, _ := strings.Cut(block+"\n", "----\n")
			got := ""
			for line := range strings.Lines(commands) {
				if !strings.HasPrefix(line, "#") {
					got += s.runCommand(strings.TrimSpace(line))
				}
			}
			if got != want && !*rewrite {
				t.Errorf("scenario %s differs after the commands\n%sgot:\n%swant:\n%s", file, commands, got, want)
			}
			out.WriteString(commands + "----\n" + got + "\n")
		}
		if *rewrite {
			if err := os.WriteFile(file, []byte(strings.TrimRight(out.String(), "\n")+"\n"), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// TestReadinessHonorsFailureThresholdAndPeriod feeds random probe results to a tracker. A task may
// become unready only after the configured number of consecutive failures. Only the startup probe
// may run before the task has started, and no probe may run early.
func TestReadinessHonorsFailureThresholdAndPeriod(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		failures := rapid.Int32Range(1, 4).Draw(t, "failures")
		spec := &pb.ServiceSpec{Readiness: &pb.Probe{HttpPath: "/health", Failures: failures, Successes: rapid.Int32Range(0, 3).Draw(t, "successes")}}
		if rapid.Bool().Draw(t, "liveness") {
			spec.Liveness = &pb.Probe{Tcp: true, Failures: 5}
		}
		known := probe.Status{Started: rapid.Bool().Draw(t, "started"), Ready: rapid.Bool().Draw(t, "ready")}
		now := startTime
		w := probe.NewTracker(probe.NewPlan(spec, nil, portByName), known, rapid.Float64Range(0, 1).Draw(t, "spread"), now)
		bad, last := map[probe.Kind]int32{}, map[probe.Kind]time.Time{}
		for range rapid.IntRange(1, 60).Draw(t, "answers") {
			q, at, ok := w.NextProbe()
			if !ok {
				break
			}
			before := w.Status()
			if (q.Kind == probe.Startup) == before.Started {
				t.Fatalf("the tracker issued a %s probe in status %+v, want startup probes exactly until the task has started",
					q.Kind, before)
			}
			if gap := at.Sub(last[q.Kind]); gap < 50*time.Millisecond {
				t.Fatalf("the tracker repeated the %s probe after %s, want at least 50ms", q.Kind, gap)
			}
			if at.After(now) {
				now = at
			}
			last[q.Kind] = now
			a := rapid.SampledFrom([]probe.Result{{OK: true}, {Message: "answered 503"}, {Message: "did not answer"}, {Inconclusive: true}}).Draw(t, "answer")
			probedAt := now
			now = now.Add(time.Duration(rapid.IntRange(0, 8000).Draw(t, "ms")) * time.Millisecond)
			w.RecordResult(q.Kind, a, probedAt, now)
			switch {
			case a.OK:
				bad[q.Kind] = 0
			case !a.Inconclusive:
				bad[q.Kind]++
			}
			after := w.Status()
			if before.Ready && !after.Ready && after.FailureReason == "" && bad[probe.Readiness] < failures {
				t.Fatalf("the task became unready after %d failed probes, want the threshold of %d", bad[probe.Readiness], failures)
			}
			if after.FailureReason != "" && (after.Ready || q.Kind == probe.Readiness) {
				t.Fatalf("the status is %+v after a %s probe, want a failed task to be unready and not failed by a readiness probe",
					after, q.Kind)
			}
			if a.Inconclusive && (after.Ready != before.Ready || after.Started != before.Started || after.FailureReason != before.FailureReason) {
				t.Fatalf("an inconclusive probe changed the status from %+v to %+v, want no change", before, after)
			}
		}
	})
}

// TestSGLangProbesGetLongerDefaultTimeout covers SGLang, whose /health endpoint generates a token
// and therefore queues behind running requests.
func TestSGLangProbesGetLongerDefaultTimeout(t *testing.T) {
	for timeout, want := range map[int64]time.Duration{0: 20 * time.Second, 3000: 3 * time.Second} {
		p := probe.NewPlan(&pb.ServiceSpec{Engine: "sglang", Readiness: &pb.Probe{HttpPath: "/health", TimeoutMs: timeout}}, nil, portByName)
		if p.Readiness.Timeout != want || p.Startup.Timeout != want {
			t.Errorf("NewPlan() with timeout_ms %d has the readiness and startup timeouts %s and %s, want %s",
				timeout, p.Readiness.Timeout, p.Startup.Timeout, want)
		}
	}
}

// TestReadyTaskMayAnswerReadinessProbeLate checks that only a ready task gets the long timeout, and only
// until its first failure.
func TestReadyTaskMayAnswerReadinessProbeLate(t *testing.T) {
	for timeoutMs, want := range map[int64]string{0: "[2s 30s 30s 2s 2s 2s 30s]", 1000: "[1s 1s 1s 1s 1s 1s 1s]"} {
		w := probe.NewTracker(probe.NewPlan(&pb.ServiceSpec{Readiness: &pb.Probe{HttpPath: "/health", TimeoutMs: timeoutMs}}, nil, portByName), probe.Status{}, 0.5, startTime)
		var timeouts []time.Duration
		for _, ok := range []bool{true, true, false, false, false, true, true} {
			q, at, _ := w.NextProbe()
			timeouts = append(timeouts, q.Timeout)
			w.RecordResult(q.Kind, probe.Result{OK: ok}, at, at)
		}
		if got := fmt.Sprint(timeouts); got != want {
			t.Errorf("with timeout_ms %d, the timeouts are %s, want %s", timeoutMs, got, want)
		}
	}
}

// TestUnreadyReasonIsShortAndPrintable covers a result that quotes the task's output.
func TestUnreadyReasonIsShortAndPrintable(t *testing.T) {
	w := probe.NewTracker(probe.NewPlan(&pb.ServiceSpec{Readiness: &pb.Probe{Command: []string{"sh", "-c", "a\nb"}}}, nil, portByName), probe.Status{}, 0, startTime)
	w.RecordResult(probe.Startup, probe.Result{Message: "\x1b[2J\r\u009b\u202e\xff" + strings.Repeat("x", 64<<10)}, startTime, startTime)
	want := "startup probe: command `sh -c a b`  [2J   \ufffd" + strings.Repeat("x", 291) + "…"
	if got := w.Status().UnreadyReason; got != want {
		t.Errorf("UnreadyReason = %q, want %q", got, want)
	}
}
