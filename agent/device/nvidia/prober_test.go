package nvidia

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// proberHarness is a test harness for nvmlProber, with a fake NVML child process and a clock that
// the test advances.
type proberHarness struct {
	*nvmlProber
	flag  string
	clock time.Time
}

func newProberHarness(t *testing.T, mode string) *proberHarness {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r := &proberHarness{flag: filepath.Join(t.TempDir(), "flag"), clock: time.Unix(1000, 0)}
	r.nvmlProber = newNVMLProber([]string{self}, []string{childModeVar + "=" + mode, flagFileEnvVar + "=" + r.flag}, slog.New(slog.DiscardHandler))
	r.now = func() time.Time { return r.clock }
	t.Cleanup(func() { r.stopChild() })
	return r
}

func (r *proberHarness) createFlagFile(t *testing.T) {
	t.Helper()
	if err := os.WriteFile(r.flag, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

func (r *proberHarness) removeFlagFile(t *testing.T) {
	t.Helper()
	if err := os.Remove(r.flag); err != nil {
		t.Fatal(err)
	}
}

func (r *proberHarness) checkDeviceCount(t *testing.T, n int) {
	t.Helper()
	devices, err := r.Probe(context.Background())
	if err != nil || len(devices) != n {
		t.Fatalf("Probe() returned %d devices, %v; want %d devices", len(devices), err, n)
	}
}

func (r *proberHarness) checkProbeErrorContains(t *testing.T, part string) {
	t.Helper()
	devices, err := r.Probe(context.Background())
	if err == nil || !strings.Contains(err.Error(), part) || devices != nil {
		t.Fatalf("Probe() returned %d devices, %v; want an error that contains %q", len(devices), err, part)
	}
}

func TestCrashedNVMLHelperIsRestartedWithBackoff(t *testing.T) {
	r := newProberHarness(t, "crash")
	r.checkDeviceCount(t, 1)
	r.createFlagFile(t)
	r.checkProbeErrorContains(t, "symbol lookup error: undefined symbol: nvmlDeviceGetCount_v2")
	r.checkProbeErrorContains(t, "waiting 1s before restarting the NVML helper process: the NVML helper process exited unexpectedly (exit status 127)")
	r.clock = r.clock.Add(time.Second)
	r.checkProbeErrorContains(t, "exited unexpectedly")
	r.checkProbeErrorContains(t, "waiting 2s")
	r.removeFlagFile(t)
	r.clock = r.clock.Add(2 * time.Second)
	r.checkDeviceCount(t, 1)
	r.createFlagFile(t)
	r.checkProbeErrorContains(t, "exited unexpectedly")
	r.checkProbeErrorContains(t, "waiting 1s") // A successful probe resets the backoff.
}

func TestHungNVMLHelperIsKilled(t *testing.T) {
	r := newProberHarness(t, "hang")
	r.checkDeviceCount(t, 1)
	r.createFlagFile(t)
	hung := r.child
	r.setResponseTimeouts(100 * time.Millisecond)
	r.checkProbeErrorContains(t, "the NVML helper process did not respond within 100ms")
	wait.For(t, "the hung NVML helper to exit", func() bool {
		select {
		case <-hung.exited:
			return true
		default:
			return false
		}
	})
	r.removeFlagFile(t)
	r.setResponseTimeouts(20 * time.Second)
	r.clock = r.clock.Add(maxRestartDelay)
	r.checkDeviceCount(t, 1)
}

// A child that is stuck in the driver cannot be killed. The prober must not start another child, or
// a wedged driver would fill the machine with stuck processes. Probing resumes once the stuck child
// exits.
func TestUnkillableNVMLHelperIsNotReplaced(t *testing.T) {
	r := newProberHarness(t, "good")
	r.checkDeviceCount(t, 1)
	real := r.child
	stuck := *real
	stuck.exited = make(chan struct{}) // Simulate a process that is stuck in the kernel.
	r.child = &stuck
	r.stopChild()
	<-real.exited
	r.setResponseTimeouts(50 * time.Millisecond)
	for range 3 {
		r.clock = r.clock.Add(maxRestartDelay)
		r.checkProbeErrorContains(t, "is stuck in the driver")
		if r.child != nil {
			t.Fatal("the prober started a new NVML helper while the old one was stuck, want none")
		}
	}
	close(stuck.exited)
	r.setResponseTimeouts(20 * time.Second)
	r.clock = r.clock.Add(maxRestartDelay)
	r.checkDeviceCount(t, 1)
}

func TestProberDetectsDriverLoadedAfterStartup(t *testing.T) {
	r := newProberHarness(t, "late")
	r.checkDeviceCount(t, 0)
	r.createFlagFile(t)
	r.checkDeviceCount(t, 0) // The retry interval has not passed yet.
	r.clock = r.clock.Add(driverRetryInterval)
	r.checkDeviceCount(t, 1)
	r.removeFlagFile(t)
	r.checkProbeErrorContains(t, "the NVIDIA driver is no longer loaded")
	r.checkProbeErrorContains(t, "waiting 30s")
	r.createFlagFile(t)
	r.clock = r.clock.Add(driverRetryInterval)
	r.checkDeviceCount(t, 1)
}

func TestProberRejectsInvalidNVMLHelperResponses(t *testing.T) {
	newProberHarness(t, "garbage").checkProbeErrorContains(t, "must be from 1 to 524288")
	newProberHarness(t, "twice").checkProbeErrorContains(t, "invalid response from the NVML helper process: device GPU-1 is listed twice")
	missing := newNVMLProber([]string{"/does/not/exist"}, nil, slog.New(slog.DiscardHandler))
	if _, err := missing.Probe(context.Background()); err == nil || !strings.Contains(err.Error(), "cannot start the NVML helper process") {
		t.Errorf("Probe() with a missing helper binary returned %v, want \"cannot start the NVML helper process\"", err)
	}
	r := newProberHarness(t, "error")
	r.checkDeviceCount(t, 1)
	r.createFlagFile(t)
	r.checkProbeErrorContains(t, "NVML: cannot count the GPUs: Unknown Error")
	r.removeFlagFile(t)
	r.clock = r.clock.Add(maxRestartDelay)
	r.checkDeviceCount(t, 1)
}

// TestNVMLHelperCrashMarksGPUsStaleUntilRecovery runs a Poller against a crashing NVML child. The
// devices must stay in the inventory, become STALE after two failed probes, and return to OK when
// the child recovers.
func TestNVMLHelperCrashMarksGPUsStaleUntilRecovery(t *testing.T) {
	r := newProberHarness(t, "crash")
	w := device.NewPoller("n-1", []device.Prober{r}, slog.New(slog.DiscardHandler))
	health := func() pb.DeviceHealth {
		t.Helper()
		inv := w.Poll(context.Background())
		if len(inv.Devices) != 1 || inv.Devices[0].Id != "GPU-1" {
			t.Fatalf("Poll() returned the devices %v, want only GPU-1", inv.Devices)
		}
		return inv.Devices[0].Health
	}
	checkHealth := func(h pb.DeviceHealth) {
		t.Helper()
		if got := health(); got != h {
			t.Fatalf("Poll() reported the GPU health %v, want %v", got, h)
		}
	}
	checkHealth(pb.DeviceHealth_DEVICE_HEALTH_OK)
	r.createFlagFile(t)
	checkHealth(pb.DeviceHealth_DEVICE_HEALTH_OK)
	checkHealth(pb.DeviceHealth_DEVICE_HEALTH_STALE)
	before := w.Poll(context.Background())
	if after := w.Poll(context.Background()); !after.Equal(before) {
		t.Errorf("Poll() changed a stale inventory from %v to %v, want no change", before, after)
	}
	if reason := before.Devices[0].Reason; !strings.HasPrefix(reason, "nvml device discovery is failing: ") {
		t.Errorf("the stale GPU has the reason %q, want the prefix \"nvml device discovery is failing\"", reason)
	}
	r.removeFlagFile(t)
	r.clock = r.clock.Add(maxRestartDelay)
	checkHealth(pb.DeviceHealth_DEVICE_HEALTH_OK)
}

// newUsageProberHarness returns a harness whose prober acts as if it ran in the host's PID
// namespace, so that it reports GPU processes.
func newUsageProberHarness(t *testing.T, mode string) *proberHarness {
	r := newProberHarness(t, mode)
	r.inPIDNamespace = func() bool { return false }
	return r
}

func (r *proberHarness) checkUsageErrorContains(t *testing.T, part string) {
	t.Helper()
	u, err := r.Usage(context.Background())
	if err == nil || !strings.Contains(err.Error(), part) || u.Processes != nil {
		t.Fatalf("Usage() = %v, %v; want an error that contains %q", u, err, part)
	}
}

func TestProberReadsGPUUsageFromNVMLHelper(t *testing.T) {
	r := newUsageProberHarness(t, "used")
	r.checkUsageErrorContains(t, "the NVML helper process is not running") // Usage does not start the child.
	r.checkDeviceCount(t, 1)
	u, err := r.Usage(context.Background())
	if err != nil || len(u.Processes) != 1 || u.Processes[0] != (device.ProcessUsage{DeviceID: "GPU-1", PID: 42, MemoryBytes: 5 << 30}) || u.Metrics["GPU-1"].UtilizationPercent != 70 {
		t.Fatalf("Usage() = %v, %v; want process 42 with 5 GiB and utilization 70 on GPU-1", u, err)
	}
	r.createFlagFile(t)
	r.checkUsageErrorContains(t, "NVML: the driver is busy")
	r.checkDeviceCount(t, 1) // The child is still running.
}

func TestUsageInPIDNamespaceHasMetricsButNoProcesses(t *testing.T) {
	r := newUsageProberHarness(t, "used")
	r.inPIDNamespace = func() bool { return true }
	r.checkDeviceCount(t, 1)
	if u, err := r.Usage(t.Context()); err != nil || !u.ProcessesUnknown || u.Processes != nil || u.Metrics["GPU-1"].UtilizationPercent != 70 {
		t.Errorf("Usage() = %+v, %v; want unknown processes and utilization 70 on GPU-1", u, err)
	}
}

func TestNVMLHelperIsStoppedIfUsageQueryHangsOrIsInvalid(t *testing.T) {
	r := newUsageProberHarness(t, "used-nonsense")
	r.checkDeviceCount(t, 1)
	r.checkUsageErrorContains(t, "invalid response from the NVML helper process: the usage record of device \"GPU-1\" for process 42")
	if r.child != nil {
		t.Error("the prober kept an NVML helper that sent an invalid response, want it stopped")
	}
	r = newUsageProberHarness(t, "used-hang")
	r.checkDeviceCount(t, 1)
	r.setResponseTimeouts(100 * time.Millisecond)
	r.checkUsageErrorContains(t, "did not respond within 100ms")
	r.setResponseTimeouts(20 * time.Second)
	r.clock = r.clock.Add(maxRestartDelay)
	r.checkDeviceCount(t, 1)
}

// TestConcurrentProbeAndUsageCallsAreSerialized checks that concurrent Probe and Usage calls never
// receive each other's responses from the NVML child.
func TestConcurrentProbeAndUsageCallsAreSerialized(t *testing.T) {
	r := newUsageProberHarness(t, "used")
	r.checkDeviceCount(t, 1)
	done := make(chan error, 1)
	go func() {
		for range 50 {
			if u, err := r.Usage(context.Background()); err != nil || len(u.Processes) != 1 {
				done <- err
				return
			}
		}
		done <- nil
	}()
	for range 50 {
		r.checkDeviceCount(t, 1)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	r.sem <- struct{}{}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := r.Usage(ctx); err == nil {
		t.Error("Usage() with an expired context succeeded while the helper was busy, want an error")
	}
	r.unlock()
}
