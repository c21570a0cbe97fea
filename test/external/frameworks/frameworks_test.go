package frameworks

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const (
	// frameworksEnv is the environment variable that make sets when the ML frameworks are
	// installed.
	frameworksEnv = "LLMOS_TEST_FRAMEWORKS"
	// spreadLabel is the node label that spreads the ranks of a job across different nodes.
	spreadLabel = "place"
)

// example is an example job file and the loss that it must reach despite injected failures.
type example struct {
	field        string
	maxFinalLoss float64 // upper bound on the final held-out loss
	minFirstLoss float64 // lower bound on the first loss, which proves that the model learned
}

var examples = []example{
	{"language", 1.9, 3.0},
	{"vision", 0.25, 1.5},
	{"speech", 0.2, 1.8},
	{"recommendation", 0.92, 1.0},
}

// clusterTimeout allows for a busy machine. An idle machine needs about a quarter of it.
const clusterTimeout = 24 * time.Minute

// TestFrameworkExamplesTrainThroughFailures runs the four examples in turn on three servers and
// three agents without a shared directory. It injects the failures described at faultRun into each
// job.
func TestFrameworkExamplesTrainThroughFailures(t *testing.T) {
	if os.Getenv(frameworksEnv) == "" {
		t.Skip("make e2e-frameworks installs the frameworks and runs this test")
	}
	newer := make(chan error, 1)
	next := filepath.Join(t.TempDir(), "llmos")
	go func() { newer <- rig.BuildVersion(t.Context(), next, newVersion) }()
	c := fixture.StartWithTimeout(t, rig.Config{Servers: 3, Agents: 3, NoSharedDir: true, CopyBinaries: true,
		AgentArgs: func(i int) []string { return []string{"--label", spreadLabel + "=" + strconv.Itoa(i)} }}, clusterTimeout)
	if err := <-newer; err != nil {
		t.Fatal(err)
	}
	for _, e := range examples {
		t.Run(e.field, func(t *testing.T) {
			began := time.Now()
			s := e.submit(c.Ctx, t, c.Cluster)
			s.upgrade = next
			s.injectFailures()
			t.Logf("%s: %.0f s in all", s.id, time.Since(began).Seconds())
		})
	}
}

// jobSpec loads the example's job file and places its ranks on different nodes.
func (e example) jobSpec(t *testing.T) *pb.JobSpec {
	t.Helper()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(root, "deploy", "jobs", e.field+".yaml")
	src, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	spec, err := jobspec.Parse(path, src)
	if err != nil {
		t.Fatal(err)
	}
	spec.Placement = &pb.PlacementSpec{Spread: spreadLabel}
	return spec
}

var (
	startLine     = regexp.MustCompile(`(?m)^\[(\d+)\] rank (\d+) of (\d+), attempt (\d+): .* starting at step (\d+)$`)
	firstStepLine = regexp.MustCompile(`(?m)^\[0\] @llmos step=1 steps=\d+ loss=([0-9.]+)$`)
	finalLossLine = regexp.MustCompile(`(?m)^\[\d+\] held-out loss ([0-9.]+) after (\d+) steps`)
)

// checkFirstAndLastAttemptLogs checks the logs of the first and the last attempt.
func (s *faultRun) checkFirstAndLastAttemptLogs() {
	s.t.Helper()
	last := s.attemptLog(lastAttempt)
	begun := startLine.FindAllStringSubmatch(last, -1)
	if len(begun) != len(s.jobView().GetTasks()) {
		s.t.Fatalf("%d ranks logged their starting step, want %d:\n%s", len(begun), len(s.jobView().GetTasks()), last)
	}
	for _, m := range begun {
		if m[1] != m[2] {
			s.t.Errorf("a line of rank %s is in the log of rank %s, want each rank in its own log", m[2], m[1])
		}
		if at := atoi(m[5]); at == 0 || at != atoi(begun[0][5]) || atoi(m[4]) != lastAttempt {
			s.t.Errorf("rank %s logged %q, want a resume from the same checkpoint as the other ranks in the last attempt", m[2], m[0])
		}
	}
	end := finalLossLine.FindStringSubmatch(last)
	if end == nil {
		s.t.Fatalf("the log has no final loss, want one:\n%s", last)
	}
	if loss, err := strconv.ParseFloat(end[1], 64); err != nil || loss > s.example.maxFinalLoss {
		s.t.Errorf("the held-out loss is %s, want at most %v", end[1], s.example.maxFinalLoss)
	}
	first := firstStepLine.FindStringSubmatch(s.firstLog)
	if first == nil {
		s.t.Fatal("the log of rank 0 has no loss for step 1, want one")
	}
	if loss, err := strconv.ParseFloat(first[1], 64); err != nil || loss < s.example.minFirstLoss {
		s.t.Errorf("the loss began at %s, want above %v", first[1], s.example.minFirstLoss)
	}
	s.t.Logf("the loss began at %s; went on from step %s to %s; held-out loss %s, at most %v", first[1], begun[0][5], end[2], end[1], s.example.maxFinalLoss)
}

func atoi(s string) int { n, _ := strconv.Atoi(s); return n }

// attemptLog returns the merged log of an attempt.
func (s *faultRun) attemptLog(attempt int) string {
	s.t.Helper()
	out, err := s.c.Command(s.ctx, "logs", "--attempt", strconv.Itoa(attempt), s.id).CombinedOutput()
	if err != nil {
		s.t.Fatalf("llmos logs failed: %v: %s", err, out)
	}
	return string(out)
}

// eventMessages returns the messages of the job's events.
func (s *faultRun) eventMessages() string {
	var out []string
	for _, e := range s.jobView().GetEvents() {
		out = append(out, e.Message)
	}
	return strings.Join(out, "\n")
}
