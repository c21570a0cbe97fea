package runcmd

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestJobStatusIsFormattedForPipeAndTerminal formats the same sequence of job views for a pipe and for a
// terminal. The views arrive six seconds apart.
func TestJobStatusIsFormattedForPipeAndTerminal(t *testing.T) {
	var b strings.Builder
	for _, tty := range []bool{false, true} {
		n := &jobStatusFormatter{tty: tty}
		fmt.Fprintf(&b, "--- terminal: %v\n", tty)
		now := clitest.FixedNow
		for _, v := range clitest.JobLifecycleViews() {
			for _, line := range n.Observe(v, now) {
				fmt.Fprintln(&b, line)
			}
			if line := n.StatusLine(now, 100); tty && line != "" {
				fmt.Fprintf(&b, "    %s\n", line)
			}
			now = now.Add(6 * time.Second)
		}
		fmt.Fprintln(&b, n.summaryLine())
	}
	clitest.CheckGolden(t, "narration.golden", b.String())
}

// TestJobStatusIgnoresRanksWithoutProgress checks that a rank that reports resource usage but no
// progress is not shown as being at step 0.
func TestJobStatusIgnoresRanksWithoutProgress(t *testing.T) {
	measured := &pb.Progress{Sample: &pb.Sample{CpuMilli: 900}}
	transient := clitest.JobView("train-1", pb.JobState_JOB_STATE_RUNNING, 2, 0)
	transient.Progress = []*pb.Progress{measured}
	one := clitest.JobView("train-1", pb.JobState_JOB_STATE_RUNNING, 2, 0)
	one.Progress = []*pb.Progress{measured, {Rank: 1, Step: 7}}
	for _, c := range []struct {
		v           *pb.JobView
		plain, live string
	}{
		{transient, "train-1 is running: 2 tasks", "⠋ train-1 0s 2 of 2 tasks running"},
		{one, "train-1 is running: 2 tasks\ntrain-1 step 7", "⠋ train-1  step 7"},
	} {
		n := &jobStatusFormatter{}
		if got := strings.Join(n.Observe(c.v, clitest.FixedNow), "\n"); got != c.plain {
			t.Errorf("observe() returned the status messages %q, want %q", got, c.plain)
		}
		if got := n.StatusLine(clitest.FixedNow, 100); got != c.live {
			t.Errorf("statusLine() = %q, want %q", got, c.live)
		}
	}
}

// TestPendingReasonUpdatesAreRateLimited checks that a pending reason is not printed again every
// second when only its numbers change.
func TestPendingReasonUpdatesAreRateLimited(t *testing.T) {
	n, reported := &jobStatusFormatter{}, ""
	for second := range 25 {
		v := clitest.JobView("train-1", pb.JobState_JOB_STATE_RUNNING, 0, 1)
		v.WaitingReason = fmt.Sprintf("fetches an image: %d of 20 MiB", second/3)
		for _, line := range n.Observe(v, clitest.FixedNow.Add(time.Duration(second)*time.Second)) {
			reported += fmt.Sprintf("%d %s\n", second, line)
		}
	}
	if strings.Count(reported, "fetches an image") != 3 {
		t.Errorf("the status messages are\n%s\nwant the pending reason \"fetches an image\" 3 times", reported)
	}
}

func TestJobStatusLineFitsTerminalWidth(t *testing.T) {
	for _, tinted := range []clibase.Colorizer{false, true} {
		for width := 20; width < 120; width++ {
			n := &jobStatusFormatter{tty: true, colors: tinted}
			for _, v := range clitest.JobLifecycleViews() {
				n.Observe(v, clitest.FixedNow)
				line := n.StatusLine(clitest.FixedNow, width)
				for _, code := range []string{"\x1b[" + clibase.ColorGreen + "m", "\x1b[" + clibase.StyleFaint + "m", "\x1b[0m"} {
					line = strings.ReplaceAll(line, code, "")
				}
				if got := utf8.RuneCountInString(line); got > max(width, 40) || strings.Contains(line, "\n") {
					t.Fatalf("the status line has %d columns, want one line for a terminal of width %d: %q", got, width, line)
				}
			}
		}
	}
}

func TestFinishedJobGivesSummaryAndExitCode(t *testing.T) {
	failed := clitest.JobView("a-1", pb.JobState_JOB_STATE_FAILED, 1, 0)
	failed.Job.StartedMs, failed.Job.FinishedMs, failed.Job.ExitCode, failed.Job.Reason = 1000, 13_000, 3, "rank 0: exit 3"
	stopped := clitest.JobView("a-1", pb.JobState_JOB_STATE_CANCELLED, 1, 0)
	stopped.Job.Reason = "stopped by u-1"
	unstartable := clitest.JobView("a-1", pb.JobState_JOB_STATE_FAILED, 1, 0)
	unstartable.Job.Reason = "rank 0: no such file"
	ok := clitest.JobView("a-1", pb.JobState_JOB_STATE_SUCCEEDED, 1, 0)
	for _, c := range []struct {
		view *pb.JobView
		want string
		code int
	}{
		{failed, "a-1 failed after 12s: rank 0: exit 3", 3},
		{stopped, "a-1 cancelled: stopped by u-1", clibase.ExitFailed},
		{unstartable, "a-1 failed after 0s: rank 0: no such file", clibase.ExitFailed},
		{ok, "a-1 succeeded in 0s", clibase.ExitOK},
	} {
		n := &jobStatusFormatter{}
		n.Observe(c.view, clitest.FixedNow)
		if got := n.summaryLine(); got != c.want {
			t.Errorf("summaryLine() = %q, want %q", got, c.want)
		}
		if got := jobview.JobExitCode(c.view.Job); got != c.code {
			t.Errorf("jobExitCode() for %q = %d, want %d", c.want, got, c.code)
		}
	}
}
