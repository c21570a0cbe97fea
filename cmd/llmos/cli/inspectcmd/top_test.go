package inspectcmd

import (
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobreport"
	"llmos/test/harness/clitest"
)

// exampleTopSnapshot returns a snapshot of ExampleJobs and ExampleNodes that includes the resource
// usage of their tasks.
func exampleTopSnapshot() TopSnapshot {
	jobs := clitest.ExampleJobs().Jobs[:3]
	sample := func(cpu, mem, gpuMem int64, percent int32) *pb.Sample {
		return &pb.Sample{CpuMilli: cpu, MemoryBytes: mem << 20, GpuMemoryBytes: gpuMem << 30, GpuPercent: percent}
	}
	train := jobs[0]
	train.Progress[0].Sample, train.Progress[0].TimeMs = sample(3900, 9000, 61, 80), clitest.FixedNow.UnixMilli()-40_000
	train.Progress[1].Sample, train.Progress[1].TimeMs = sample(4000, 9100, 62, 96), clitest.FixedNow.UnixMilli()-1000
	train.Stalls = []*pb.Stall{{Rank: 1, Step: 1, FrontStep: 120, SinceMs: clitest.FixedNow.UnixMilli() - 95_000}}
	train.Problem = jobreport.StallProblem(train.Stalls, clitest.FixedNow.UnixMilli())
	train.Progress[0].Sample.Disk, train.Progress[0].Sample.Network = &pb.Rate{InBytesPerS: 310 << 20, OutBytesPerS: 700}, &pb.Rate{InBytesPerS: 2 << 30, OutBytesPerS: 2 << 30}
	train.Progress[1].Sample.Disk = &pb.Rate{}
	jobs[1].Progress = []*pb.Progress{{Rank: 0, Sample: sample(200, 64, 0, -1)}}
	return TopSnapshot{Nodes: clitest.ExampleNodes().Nodes, Jobs: jobs}
}

// TestTopCommandRendersJobsAndRanks checks the job list and the per-rank view of llmos top without a
// terminal.
func TestTopCommandRendersJobsAndRanks(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	b := NewTopDashboard(a)
	for range 3 {
		b.ApplySnapshot(exampleTopSnapshot())
	}
	text := b.Render(0, 0)
	b.handleKey("enter")
	clitest.CheckGolden(t, "top.golden", text+"\nwith the ranks of the first job:\n"+b.Render(0, 0))
}

func TestTopCommandRespondsToNavigationKeys(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	b := NewTopDashboard(a)
	b.ApplySnapshot(exampleTopSnapshot())
	chosen := func() string {
		for _, line := range strings.Split(b.Render(120, 40), "\n") {
			if id, marked := strings.CutPrefix(line, "▸"); marked {
				return strings.Fields(id)[0]
			}
		}
		return ""
	}
	for _, step := range []struct{ key, want string }{
		{"", "train-1"}, {"up", "train-1"}, {"down", "a-rather-long-name-for-a-job-17"}, {"down", "second-1"}, {"down", "second-1"}, {"k", "a-rather-long-name-for-a-job-17"},
	} {
		if b.handleKey(step.key); chosen() != step.want {
			t.Errorf("handleKey(%q) selected %s, want %s", step.key, chosen(), step.want)
		}
	}
	for range topSortOrders {
		b.handleKey("s")
	}
	if b.sortOrder != 0 {
		t.Errorf("sortOrder = %d after a full cycle of sort orders, want 0", b.sortOrder)
	}
	if b.handleKey("enter"); !b.ShowRanks {
		t.Error("showRanks = false after the enter key, want true")
	}
	if !b.handleKey("esc") || b.ShowRanks || b.handleKey("q") || b.handleKey("ctrl+c") {
		t.Error("handleKey() mishandled an exit key: want esc to close the rank view, and q and ctrl+c to quit")
	}
}

func TestTerminalInputIsDecodedIntoKeys(t *testing.T) {
	for typed, want := range map[string]string{"q": "q", "\x1b[A\x1b[Bs": "up down s", "\x1bOB": "down", "\x1b": "esc", "\r": "enter", "\x03": "ctrl+c", "\x1b[15~": "", "j\x1b[A": "j up"} {
		if got := strings.Join(decodeKeystrokes([]byte(typed)), " "); got != want {
			t.Errorf("decodeKeystrokes(%q) = %q, want %q", typed, got, want)
		}
	}
}

// TestTopCommandFitsTerminalSize checks that the dashboard fits the terminal's width and
// height, and that a failed poll leaves the previous data on the screen.
func TestTopCommandFitsTerminalSize(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	b := NewTopDashboard(a)
	b.ApplySnapshot(exampleTopSnapshot())
	b.ApplySnapshot(TopSnapshot{err: errors.New("nobody answers")})
	for _, size := range [][2]int{{100, 30}, {120, 8}, {160, 40}} {
		text := b.Render(size[0], size[1])
		lines := strings.Split(text, "\n")
		if len(lines) > size[1] {
			t.Errorf("llmos top rendered %d lines, want at most %d", len(lines), size[1])
		}
		for _, line := range lines {
			if n := utf8.RuneCountInString(line); n > size[0] {
				t.Errorf("llmos top rendered a line of %d columns, want at most %d: %s", n, size[0], line)
			}
		}
		if !strings.Contains(text, "nobody answers") || !strings.Contains(text, "gpu-1") {
			t.Errorf("llmos top rendered this after a failed refresh:\n%s\nwant the error and the previous data", text)
		}
	}
}
