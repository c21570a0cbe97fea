package frameworks

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/test/rig"
)

const (
	// installed is the environment variable that make sets when the ML frameworks are installed.
	installed = "LLMOS_TEST_FRAMEWORKS"
	// place is the node label that spreads the ranks of a job across different nodes.
	place = "place"
)

// example is an example job file and the loss that it must reach despite injected failures.
type example struct {
	field string
	bound float64 // upper bound on the final held-out loss
	above float64 // lower bound on the first loss, which proves that the model learned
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
// three agents without a shared directory. It injects the failures described at story into each
// job.
func TestFrameworkExamplesTrainThroughFailures(t *testing.T) {
	if os.Getenv(installed) == "" {
		t.Skip("make e2e-frameworks installs the frameworks and runs this")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), clusterTimeout)
	defer cancel()
	newer := make(chan error, 1)
	next := filepath.Join(t.TempDir(), "llmos")
	go func() { newer <- rig.BuildVersion(ctx, next, newVersion) }()
	c, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 3, Agents: 3, NoSharedDir: true, CopyBinaries: true,
		AgentArgs: func(i int) []string { return []string{"--label", place + "=" + strconv.Itoa(i)} }})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := <-newer; err != nil {
		t.Fatal(err)
	}
	for _, e := range examples {
		t.Run(e.field, func(t *testing.T) {
			began := time.Now()
			s := e.begin(ctx, t, c)
			s.upgrade = next
			s.play()
			t.Logf("%s: %.0f s in all", s.id, time.Since(began).Seconds())
		})
	}
}

// spec loads the example's job file and places its ranks on different nodes.
func (e example) spec(t *testing.T) *pb.JobSpec {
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
	spec.Placement = &pb.PlacementSpec{Spread: place}
	return spec
}

var (
	beginning = regexp.MustCompile(`(?m)^\[(\d+)\] rank (\d+) of (\d+), attempt (\d+): .* starting at step (\d+)$`)
	reported  = regexp.MustCompile(`(?m)^\[0\] @llmos step=1 steps=\d+ loss=([0-9.]+)$`)
	ending    = regexp.MustCompile(`(?m)^\[\d+\] held-out loss ([0-9.]+) after (\d+) steps`)
)

// judge checks the logs of the first and the last attempt.
func (s *story) judge() {
	s.t.Helper()
	last := s.said(lastAttempt)
	begun := beginning.FindAllStringSubmatch(last, -1)
	if len(begun) != len(s.view().GetTasks()) {
		s.t.Fatalf("%d of %d ranks said where they begin:\n%s", len(begun), len(s.view().GetTasks()), last)
	}
	for _, m := range begun {
		if m[1] != m[2] {
			s.t.Errorf("rank %s wrote into the log of rank %s", m[2], m[1])
		}
		if at := atoi(m[5]); at == 0 || at != atoi(begun[0][5]) || atoi(m[4]) != lastAttempt {
			s.t.Errorf("rank %s did not go on from the checkpoint of all: %s", m[2], m[0])
		}
	}
	end := ending.FindStringSubmatch(last)
	if end == nil {
		s.t.Fatalf("no rank tells the final loss:\n%s", last)
	}
	if loss, err := strconv.ParseFloat(end[1], 64); err != nil || loss > s.example.bound {
		s.t.Errorf("the held-out loss is %s, want at most %v", end[1], s.example.bound)
	}
	first := reported.FindStringSubmatch(s.first)
	if first == nil {
		s.t.Fatal("rank 0 reported no first step")
	}
	if loss, err := strconv.ParseFloat(first[1], 64); err != nil || loss < s.example.above {
		s.t.Errorf("the loss began at %s, want above %v", first[1], s.example.above)
	}
	s.t.Logf("the loss began at %s; went on from step %s to %s; held-out loss %s, at most %v", first[1], begun[0][5], end[2], end[1], s.example.bound)
}

func atoi(s string) int { n, _ := strconv.Atoi(s); return n }

// said returns the merged log of an attempt.
func (s *story) said(attempt int) string {
	s.t.Helper()
	out, err := s.c.Command(s.ctx, "logs", "--attempt", strconv.Itoa(attempt), s.id).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// causes returns the messages of the job's events.
func (s *story) causes() string {
	var out []string
	for _, e := range s.view().GetEvents() {
		out = append(out, e.Message)
	}
	return strings.Join(out, "\n")
}
