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
)

// rig is a test harness for nvmlProber, with a fake NVML child process and a clock that the test
// advances.
type rig struct {
	*nvmlProber
	flag  string
	clock time.Time
}

func newRig(t *testing.T, mode string) *rig {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r := &rig{flag: filepath.Join(t.TempDir(), "flag"), clock: time.Unix(1000, 0)}
	r.nvmlProber = newNVMLProber([]string{self}, []string{childModeVar + "=" + mode, flagVar + "=" + r.flag}, slog.New(slog.DiscardHandler))
	r.now = func() time.Time { return r.clock }
	t.Cleanup(func() { r.stopChild() })
	return r
}

func (r *rig) raise(t *testing.T) {
	t.Helper()
	if err := os.WriteFile(r.flag, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

func (r *rig) lower(t *testing.T) {
	t.Helper()
	if err := os.Remove(r.flag); err != nil {
		t.Fatal(err)
	}
}

func (r *rig) wantDevices(t *testing.T, n int) {
	t.Helper()
	devices, err := r.Probe(context.Background())
	if err != nil || len(devices) != n {
		t.Fatalf("%d devices (%v), want %d", len(devices), err, n)
	}
}

func (r *rig) wantError(t *testing.T, part string) {
	t.Helper()
	devices, err := r.Probe(context.Background())
	if err == nil || !strings.Contains(err.Error(), part) || devices != nil {
		t.Fatalf("%d devices and error %v, want one that says %q", len(devices), err, part)
	}
}

func TestCrashedNVMLHelperIsRestartedWithBackoff(t *testing.T) {
	r := newRig(t, "crash")
	r.wantDevices(t, 1)
	r.raise(t)
	r.wantError(t, "symbol lookup error: undefined symbol: nvmlDeviceGetCount_v2")
	r.wantError(t, "waiting 1s before restarting the NVML helper process: the NVML helper process exited unexpectedly (exit status 127)")
	r.clock = r.clock.Add(time.Second)
	r.wantError(t, "exited unexpectedly")
	r.wantError(t, "waiting 2s")
	r.lower(t)
	r.clock = r.clock.Add(2 * time.Second)
	r.wantDevices(t, 1)
	r.raise(t)
	r.wantError(t, "exited unexpectedly")
	r.wantError(t, "waiting 1s") // A successful probe resets the backoff.
}

func TestHungNVMLHelperIsKilled(t *testing.T) {
	r := newRig(t, "hang")
	r.wantDevices(t, 1)
	r.raise(t)
	hung := r.child
	r.within(100 * time.Millisecond)
	r.wantError(t, "the NVML helper process did not respond within 100ms")
	select {
	case <-hung.exited:
	case <-time.After(time.Minute):
		t.Fatal("the child that hung still runs")
	}
	r.lower(t)
	r.within(20 * time.Second)
	r.clock = r.clock.Add(maxRestartDelay)
	r.wantDevices(t, 1)
}

// A child that is stuck in the driver cannot be killed. The prober must not start another child, or
// a wedged driver would fill the machine with stuck processes. Probing resumes once the stuck child
// exits.
func TestUnkillableNVMLHelperIsNotReplaced(t *testing.T) {
	r := newRig(t, "good")
	r.wantDevices(t, 1)
	real := r.child
	stuck := *real
	stuck.exited = make(chan struct{}) // Simulate a process that is stuck in the kernel.
	r.child = &stuck
	r.stopChild()
	<-real.exited
	r.within(50 * time.Millisecond)
	for range 3 {
		r.clock = r.clock.Add(maxRestartDelay)
		r.wantError(t, "is stuck in the driver")
		if r.child != nil {
			t.Fatal("another child was started beside the one that is stuck")
		}
	}
	close(stuck.exited)
	r.within(20 * time.Second)
	r.clock = r.clock.Add(maxRestartDelay)
	r.wantDevices(t, 1)
}

func TestProberDetectsDriverLoadedAfterStartup(t *testing.T) {
	r := newRig(t, "late")
	r.wantDevices(t, 0)
	r.raise(t)
	r.wantDevices(t, 0) // The retry interval has not passed yet.
	r.clock = r.clock.Add(driverRetryInterval)
	r.wantDevices(t, 1)
	r.lower(t)
	r.wantError(t, "the NVIDIA driver is no longer loaded")
	r.wantError(t, "waiting 30s")
	r.raise(t)
	r.clock = r.clock.Add(driverRetryInterval)
	r.wantDevices(t, 1)
}

func TestProberRejectsInvalidNVMLHelperResponses(t *testing.T) {
	newRig(t, "garbage").wantError(t, "must be from 1 to 524288")
	newRig(t, "twice").wantError(t, "invalid response from the NVML helper process: device GPU-1 is listed twice")
	missing := newNVMLProber([]string{"/does/not/exist"}, nil, slog.New(slog.DiscardHandler))
	if _, err := missing.Probe(context.Background()); err == nil || !strings.Contains(err.Error(), "cannot start the NVML helper process") {
		t.Errorf("a program that is not there gives %v", err)
	}
	r := newRig(t, "error")
	r.wantDevices(t, 1)
	r.raise(t)
	r.wantError(t, "NVML: cannot count the GPUs: Unknown Error")
	r.lower(t)
	r.clock = r.clock.Add(maxRestartDelay)
	r.wantDevices(t, 1)
}

// TestNVMLHelperCrashMarksGPUsStaleUntilRecovery runs a Poller against a crashing NVML child. The
// devices must stay in the inventory, become STALE after two failed probes, and return to OK when
// the child recovers.
func TestNVMLHelperCrashMarksGPUsStaleUntilRecovery(t *testing.T) {
	r := newRig(t, "crash")
	w := device.NewPoller("n-1", []device.Prober{r}, slog.New(slog.DiscardHandler))
	health := func() pb.DeviceHealth {
		t.Helper()
		inv := w.Poll(context.Background())
		if len(inv.Devices) != 1 || inv.Devices[0].Id != "GPU-1" {
			t.Fatalf("devices %v, want GPU-1 always", inv.Devices)
		}
		return inv.Devices[0].Health
	}
	want := func(h pb.DeviceHealth) {
		t.Helper()
		if got := health(); got != h {
			t.Fatalf("health %v, want %v", got, h)
		}
	}
	want(pb.DeviceHealth_DEVICE_HEALTH_OK)
	r.raise(t)
	want(pb.DeviceHealth_DEVICE_HEALTH_OK)
	want(pb.DeviceHealth_DEVICE_HEALTH_STALE)
	before := w.Poll(context.Background())
	if after := w.Poll(context.Background()); !after.Equal(before) {
		t.Errorf("an inventory that stays stale changes: %v, then %v", before, after)
	}
	if reason := before.Devices[0].Reason; !strings.HasPrefix(reason, "nvml device discovery is failing: ") {
		t.Errorf("reason %q", reason)
	}
	r.lower(t)
	r.clock = r.clock.Add(maxRestartDelay)
	want(pb.DeviceHealth_DEVICE_HEALTH_OK)
}

// usedRig returns a rig whose prober acts as if it ran in the host's PID namespace, so that it
// reports GPU processes.
func usedRig(t *testing.T, mode string) *rig {
	r := newRig(t, mode)
	r.inPIDNamespace = func() bool { return false }
	return r
}

func (r *rig) wantUseError(t *testing.T, part string) {
	t.Helper()
	u, err := r.Usage(context.Background())
	if err == nil || !strings.Contains(err.Error(), part) || u.Processes != nil {
		t.Fatalf("%v and error %v, want one that says %q", u, err, part)
	}
}

func TestProberReadsGPUUsageFromNVMLHelper(t *testing.T) {
	r := usedRig(t, "used")
	r.wantUseError(t, "the NVML helper process is not running") // Usage does not start the child.
	r.wantDevices(t, 1)
	u, err := r.Usage(context.Background())
	if err != nil || len(u.Processes) != 1 || u.Processes[0] != (device.ProcessUsage{DeviceID: "GPU-1", PID: 42, MemoryBytes: 5 << 30}) || u.Metrics["GPU-1"].UtilizationPercent != 70 {
		t.Fatalf("%v, %v", u, err)
	}
	r.raise(t)
	r.wantUseError(t, "NVML: the driver is busy")
	r.wantDevices(t, 1) // The child is still running.
	r.inPIDNamespace = func() bool { return true }
	r.wantUseError(t, "host's PID namespace")
}

func TestNVMLHelperIsStoppedIfUsageQueryHangsOrIsInvalid(t *testing.T) {
	r := usedRig(t, "used-nonsense")
	r.wantDevices(t, 1)
	r.wantUseError(t, "invalid response from the NVML helper process: the usage record of device \"GPU-1\" for process 42")
	if r.child != nil {
		t.Error("a child that talks nonsense is kept")
	}
	r = usedRig(t, "used-hang")
	r.wantDevices(t, 1)
	r.within(100 * time.Millisecond)
	r.wantUseError(t, "did not respond within 100ms")
	r.within(20 * time.Second)
	r.clock = r.clock.Add(maxRestartDelay)
	r.wantDevices(t, 1)
}

// TestConcurrentProbeAndUsageCallsAreSerialized checks that concurrent Probe and Usage calls never
// receive each other's responses from the NVML child.
func TestConcurrentProbeAndUsageCallsAreSerialized(t *testing.T) {
	r := usedRig(t, "used")
	r.wantDevices(t, 1)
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
		r.wantDevices(t, 1)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	r.sem <- struct{}{}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := r.Usage(ctx); err == nil {
		t.Error("a look whose time is over waits for its turn")
	}
	r.unlock()
}
