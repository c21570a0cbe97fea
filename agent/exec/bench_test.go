package exec

import (
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"llmos/agent/exec/tasklog"
	"llmos/test/harness/wait"
)

// BenchmarkStart measures two latencies: from handing a task to a warm shim until the task's
// program runs, and from then until the agent learns of the exit.
func BenchmarkStart(b *testing.B) { benchmarkStart(b, b.TempDir(), Spec{}) }

// BenchmarkStartFenced is like BenchmarkStart for a task that runs as another user and is isolated
// from that user's other tasks.
func BenchmarkStartFenced(b *testing.B) { benchmarkSandboxedStart(b, false) }

// BenchmarkStartConfined is like BenchmarkStartFenced for a confined task, whose submitter is not a
// node operator.
func BenchmarkStartConfined(b *testing.B) { benchmarkSandboxedStart(b, true) }

func benchmarkSandboxedStart(b *testing.B, confined bool) {
	if os.Geteuid() != 0 {
		b.Skip("only root can run tasks as another user")
	}
	home, err := os.MkdirTemp("/var/lib", "llmos-fence-") // No parent directory may be world-writable.
	if err != nil {
		b.Fatal(err)
	}
	defer os.RemoveAll(home)
	if err := os.Chmod(home, 0o755); err != nil {
		b.Fatal(err)
	}
	benchmarkStart(b, home, Spec{User: "nobody", HiddenDir: home, Confined: confined})
}

func benchmarkStart(b *testing.B, home string, spec Spec) {
	spec.TaskID, spec.NodeName, spec.Command, spec.Env = "bench", "n1", []string{"date", "+%s%N"}, []string{"PATH=/usr/bin:/bin"}
	self, err := os.Executable()
	if err != nil {
		b.Fatal(err)
	}
	d := NewDriver(DriverConfig{Self: self, Args: []string{"shim"}, NodeID: testNodeID, WarmShims: 2, Log: slog.New(slog.DiscardHandler)})
	defer d.Close()
	var start, ended []time.Duration
	for b.Loop() {
		b.StopTimer()
		wait.For(b, "two idle shims", func() bool { return d.pool.IdleCount() >= 2 })
		time.Sleep(60 * time.Millisecond) // Let the shims warm up.
		dir, err := os.MkdirTemp(home, "")
		if err == nil {
			err = os.Chmod(dir, 0o711)
		}
		if err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
		before := time.Now()
		h, err := d.StartTask(dir, spec)
		if err != nil {
			b.Fatal(err)
		}
		for range h.Updates() {
		}
		after := time.Now()
		c, _, err := tasklog.NewReader(dir, 0).Next()
		if err != nil {
			b.Fatal(err)
		}
		ns, err := strconv.ParseInt(strings.TrimSpace(string(c.Data)), 10, 64)
		if err != nil {
			b.Fatal(err)
		}
		start = append(start, time.Unix(0, ns).Sub(before))
		ended = append(ended, after.Sub(time.Unix(0, ns)))
	}
	slices.Sort(start)
	slices.Sort(ended)
	b.ReportMetric(float64(start[len(start)/2].Microseconds()), "start_p50_us")
	b.ReportMetric(float64(start[len(start)*9/10].Microseconds()), "start_p90_us")
	b.ReportMetric(float64(ended[len(ended)/2].Microseconds()), "end_p50_us")
}
