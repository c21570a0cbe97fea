package cli

import (
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/logscmd"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestLogsPrintsJSONLinesAndCursor checks that llmos logs -o json prints one object per log line,
// and a cursor from which the next call can resume.
func TestLogsPrintsJSONLinesAndCursor(t *testing.T) {
	const zero, one = "train-1.e2.r0", "train-1.e2.r1"
	s := &fakeServer{logs: []*pb.LogChunk{
		{TaskId: zero, Data: []byte("a\nb"), TimeMs: 1000}, {TaskId: one, Rank: 1, Data: []byte("\"x\"\n"), Stderr: true, TimeMs: 2000},
		{Rank: logscmd.AllRanks, Note: "attempt 2 was preempted"}, {TaskId: zero, Data: []byte("c\n"), Offset: 3, TimeMs: 3000}}}
	a, out, errOut, _ := startFakeServer(t, s)
	if code := run(t.Context(), a, strings.Fields("logs -o json train-1")); code != 0 || errOut.Len() > 0 {
		t.Fatalf("llmos logs -o json exited with code %d and stderr %q, want code 0 and no stderr", code, errOut)
	}
	want := `{"time":"1970-01-01T00:00:01.000Z","attempt":2,"rank":0,"stream":"stdout","text":"a"}
{"time":"1970-01-01T00:00:02.000Z","attempt":2,"rank":1,"stream":"stderr","text":"\"x\""}
{"note":"attempt 2 was preempted"}
{"time":"1970-01-01T00:00:03.000Z","attempt":2,"rank":0,"stream":"stdout","text":"bc"}
{"cursor":"2.5.4"}
`
	if out.String() != want {
		t.Errorf("llmos logs -o json printed\n%s\nwant\n%s", out, want)
	}
	if code := run(t.Context(), a, strings.Fields("logs --cursor 2.5.4 train-1")); code != 0 || s.read.Epoch != 2 || !slices.Equal(s.read.Offsets, []int64{5, 4}) {
		t.Errorf("llmos logs --cursor 2.5.4 exited with code %d and requested %v, want code 0, attempt 2 and offsets [5 4]", code, s.read)
	}
	for _, c := range []struct{ line, want string }{
		{"logs -t train-1", "1970-01-01T00:00:01.000Z [0] a\n1970-01-01T00:00:03.000Z [0] bc\n"},
		{"logs --since 1970-01-01T00:00:02Z train-1", ""}, // a year before 2000 is treated as a typo
		{"logs --since 1h train-1", ""},
	} {
		out.Reset()
		if run(t.Context(), a, strings.Fields(c.line)); out.String() != c.want {
			t.Errorf("llmos %s printed\n%s\nwant\n%s", c.line, out, c.want)
		}
	}
	if age := time.Since(time.UnixMilli(s.read.SinceMs)); age < time.Hour || age > 2*time.Hour {
		t.Errorf("llmos logs --since 1h requested the lines of the last %s, want about 1h", age)
	}
	for _, bad := range []string{"x", "0.1", "1.x", "1.-2", "1..2"} {
		errOut.Reset()
		if code := run(t.Context(), a, []string{"logs", "--cursor", bad, "train-1"}); code == 0 || !strings.Contains(errOut.String(), "invalid log cursor") {
			t.Errorf("llmos logs --cursor %q exited with code %d and printed %q, want the error \"invalid log cursor\"", bad, code, errOut)
		}
	}
}

// TestLogsFollowReturnsJobExitCode checks that llmos logs -f exits with the job's exit code and
// prints the server's notes about the log.
func TestLogsFollowReturnsJobExitCode(t *testing.T) {
	for state, want := range map[pb.JobState]int{pb.JobState_JOB_STATE_SUCCEEDED: 0, pb.JobState_JOB_STATE_FAILED: 42, pb.JobState_JOB_STATE_CANCELLED: clibase.ExitFailed} {
		job := clitest.JobView("train-1", state, 2, 0)
		if job.Job.State = state; state == pb.JobState_JOB_STATE_FAILED {
			job.Job.ExitCode, job.Job.Reason = 42, "rank 0: exit 42"
		}
		s := &fakeServer{job: job, logs: []*pb.LogChunk{{Rank: logscmd.AllRanks, Note: "attempt 1 lost a node"}, {TaskId: "train-1.e2.r1", Rank: 1, Data: []byte("hello\n"), End: true}}}
		a, out, errOut, _ := startFakeServer(t, s)
		if code := run(t.Context(), a, strings.Fields("logs -f train-1")); code != want || out.String() != "[1] hello\n" || !strings.Contains(errOut.String(), "llmos: attempt 1 lost a node\n") {
			t.Errorf("llmos logs -f in state %v: exit code %d, want %d with the log line and the server's note\nstdout: %s\nstderr: %s",
				state, code, want, out, errOut)
		}
	}
}
