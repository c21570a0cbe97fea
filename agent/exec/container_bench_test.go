package exec

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"llmos/agent/exec/tasklog"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// BenchmarkContainer compares a container task with the runtime's own `run --rm` of the same image
// and command, alternating between the two. It measures the time until the first output and until
// the container is removed.
func BenchmarkContainer(b *testing.B) {
	for _, kind := range rig.EngineKinds {
		b.Run(kind, func(b *testing.B) {
			if reason := rig.EngineSkipReason(kind); reason != "" {
				b.Skip(reason)
			}
			e, err := getOrStartRuntime(kind)
			if err != nil {
				b.Fatal(err)
			}
			self, err := os.Executable()
			if err != nil {
				b.Fatal(err)
			}
			d := NewDriver(DriverConfig{Self: self, Args: []string{"shim"}, NodeID: testNodeID, WarmShims: 1, RuntimeSocket: e.Socket,
				ImageStoreDir: filepath.Join(b.TempDir(), "images"), Log: slog.New(slog.DiscardHandler)})
			defer d.Close()
			var task, own [2][]time.Duration // time to first output, and time to exit
			for b.Loop() {
				wait.For(b, "an idle shim", func() bool { return d.pool.IdleCount() >= 1 })
				time.Sleep(60 * time.Millisecond) // Let the shim warm up.
				message, ended := timeContainerTask(b, d, e)
				task[0], task[1] = append(task[0], message), append(task[1], ended)
				message, ended = timeRuntimeCLIRun(b, e)
				own[0], own[1] = append(own[0], message), append(own[1], ended)
			}
			b.ReportMetric(0, "ns/op") // Hide ns/op, which would add up the times of the llmos task and the runtime's own CLI.
			for i, what := range []string{"said", "ended"} {
				slices.Sort(task[i])
				slices.Sort(own[i])
				ours, childEnds := task[i][len(task[i])/2], own[i][len(own[i])/2]
				b.ReportMetric(float64(ours.Microseconds())/1000, what+"_ms")
				b.ReportMetric(float64(childEnds.Microseconds())/1000, "run_"+what+"_ms")
				b.ReportMetric(float64(ours)/float64(childEnds), what+"_ratio")
			}
		})
	}
}

// timeContainerTask runs one task in a container, and returns the times until its first output and
// until its exit.
func timeContainerTask(b *testing.B, d *Driver, e *testRuntime) (message, ended time.Duration) {
	dir := b.TempDir()
	spec := Spec{TaskID: "bench", NodeName: "n1", NodeID: testNodeID, Command: []string{"echo", "up"}, CPUMilli: 1000, Image: rig.EngineImage, RuntimeSocket: e.Socket,
		Env: []string{"HOME=" + HomeDir(dir), "TMPDIR=/tmp"}}
	before := time.Now()
	h, err := d.StartTask(dir, spec)
	if err != nil {
		b.Fatal(err)
	}
	var last Status
	for last = range h.Updates() {
	}
	ended = time.Since(before)
	c, _, err := tasklog.NewReader(dir, 0).Next()
	if err != nil || string(c.Data) != "up\n" || last.Exit == nil || last.Exit.Code != 0 {
		b.Fatalf("the container task printed %q (error %v) and ended with %+v, want \"up\" and code 0", c.Data, err, last.Exit)
	}
	return time.UnixMilli(c.TimeMS).Sub(before), ended
}

// timeRuntimeCLIRun is like timeContainerTask, but runs the command with the container runtime's
// own CLI.
func timeRuntimeCLIRun(b *testing.B, e *testRuntime) (message, ended time.Duration) {
	cmd := e.Command("run", "--rm", "--network", "host", rig.EngineImage, "echo", "up")
	out, err := cmd.StdoutPipe()
	if err != nil {
		b.Fatal(err)
	}
	before := time.Now()
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	var word [8]byte
	n, _ := out.Read(word[:])
	message = time.Since(before)
	if err := cmd.Wait(); err != nil || string(word[:n]) != "up\n" {
		b.Fatalf("the container runtime's run command printed %q, %v; want \"up\"", word[:n], err)
	}
	return message, time.Since(before)
}
