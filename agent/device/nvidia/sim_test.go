//go:build cgo && linux

package nvidia

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxa100"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/server"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

// simState describes the faults of the simulated NVML library. A real child process reads the state
// from a file on each call, so a test can change the driver's behavior while the child runs.
type simState struct {
	Outage bool             // every call fails
	Hang   bool             // the device count call never returns
	Order  []int            // GPU numbers in index order; an omitted GPU has vanished
	Lost   []int            // GPUs that do not respond
	XIDs   []simXID         // XID errors, each delivered once
	Slices map[int][]string // UUID and profile of each MIG slice, by GPU
	Update bool             // the driver's files were updated, but the old module is still loaded
	Fabric map[int]int      // NVLink fabric state, by GPU
	Lazy   bool             // persistence mode is off
}

type simXID struct{ GPU, XID int }

func readSimState() (s simState) {
	if text, err := os.ReadFile(os.Getenv(flagFileEnvVar)); err == nil {
		_ = json.Unmarshal(text, &s)
	}
	return s
}

// simulatedNVML returns a mock NVML library with eight GPUs whose faults come from readSimState.
func simulatedNVML() nvml.Interface {
	machine := dgxa100.New()
	lib := &mock.Interface{
		InitFunc: func() nvml.Return {
			if readSimState().Update {
				return nvml.ERROR_LIB_RM_VERSION_MISMATCH
			}
			return nvml.SUCCESS
		},
		ShutdownFunc:               func() nvml.Return { return nvml.SUCCESS },
		SystemGetDriverVersionFunc: func() (string, nvml.Return) { return "580.1", nvml.SUCCESS },
	}
	lib.DeviceGetCountFunc = func() (int, nvml.Return) {
		s := readSimState()
		switch {
		case s.Hang:
			time.Sleep(time.Hour)
		case s.Outage:
			return 0, nvml.ERROR_UNKNOWN
		}
		return len(s.Order), nvml.SUCCESS
	}
	lib.DeviceGetHandleByIndexFunc = func(i int) (nvml.Device, nvml.Return) {
		s := readSimState()
		if i >= len(s.Order) || slices.Contains(s.Lost, s.Order[i]) {
			return nil, nvml.ERROR_GPU_IS_LOST
		}
		return simGPU(machine, s.Order[i]), nvml.SUCCESS
	}
	heard := 0
	lib.EventSetCreateFunc = func() (nvml.EventSet, nvml.Return) {
		return &mock.EventSet{
			FreeFunc: func() nvml.Return { return nvml.SUCCESS },
			WaitFunc: func(uint32) (nvml.EventData, nvml.Return) {
				s := readSimState()
				if s.Outage {
					return nvml.EventData{}, nvml.ERROR_UNKNOWN
				}
				if heard < len(s.XIDs) {
					x := s.XIDs[heard]
					heard++
					return nvml.EventData{Device: simGPU(machine, x.GPU), EventType: nvml.EventTypeXidCriticalError, EventData: uint64(x.XID),
						GpuInstanceId: noGPUInstance, ComputeInstanceId: noGPUInstance}, nvml.SUCCESS
				}
				time.Sleep(5 * time.Millisecond)
				return nvml.EventData{}, nvml.ERROR_TIMEOUT
			}}, nvml.SUCCESS
	}
	return lib
}

// simGPU returns simulated GPU i with its current MIG slices.
func simGPU(machine *server.Server, i int) nvml.Device {
	d := &machine.Devices[i].(*server.Device).Device
	d.GetUUIDFunc = func() (string, nvml.Return) { return fmt.Sprintf("GPU-simulated-%d", i), nvml.SUCCESS }
	d.RegisterEventsFunc = func(uint64, nvml.EventSet) nvml.Return { return nvml.SUCCESS }
	d.GetMigModeFunc = func() (int, int, nvml.Return) {
		if _, migMode := readSimState().Slices[i]; migMode {
			return nvml.DEVICE_MIG_ENABLE, nvml.DEVICE_MIG_ENABLE, nvml.SUCCESS
		}
		return nvml.DEVICE_MIG_DISABLE, nvml.DEVICE_MIG_DISABLE, nvml.SUCCESS
	}
	d.GetGpuFabricInfoFunc = func() (nvml.GpuFabricInfo, nvml.Return) {
		return nvml.GpuFabricInfo{State: uint8(readSimState().Fabric[i])}, nvml.SUCCESS
	}
	d.GetPersistenceModeFunc = func() (nvml.EnableState, nvml.Return) {
		if readSimState().Lazy {
			return nvml.FEATURE_DISABLED, nvml.SUCCESS
		}
		return nvml.FEATURE_ENABLED, nvml.SUCCESS
	}
	d.GetMaxMigDeviceCountFunc = func() (int, nvml.Return) { return 7, nvml.SUCCESS }
	d.GetMigDeviceHandleByIndexFunc = func(n int) (nvml.Device, nvml.Return) {
		all := readSimState().Slices[i]
		if n >= len(all) {
			return nil, nvml.ERROR_NOT_FOUND
		}
		uuid, profile, _ := strings.Cut(all[n], " ")
		return newMockMIGSlice(uuid, "NVIDIA A100 MIG "+profile, 4864), nvml.SUCCESS
	}
	return d
}

// simulatedHost is a test harness that runs the agent's prober and poller, on a fake clock, against
// a real child process that uses the simulated NVML library.
type simulatedHost struct {
	t     *testing.T
	path  string
	state simState
	watch *device.Poller
	nv    *nvmlProber
	clock time.Time
	ids   []string // device IDs, by GPU number
}

func newSimulatedHost(t *testing.T) *simulatedHost {
	t.Helper()
	s := &simulatedHost{t: t, path: filepath.Join(t.TempDir(), "nvml"), clock: time.Unix(1_800_000_000, 0)}
	for i := range 8 {
		s.state.Order = append(s.state.Order, i)
	}
	s.updateSimState(func(*simState) {})
	s.nv = newNVMLProber([]string{os.Args[0]}, []string{childModeVar + "=sim", flagFileEnvVar + "=" + s.path}, slog.New(slog.DiscardHandler))
	s.nv.now = func() time.Time { return s.clock }
	s.nv.setResponseTimeouts(20 * time.Second)
	t.Cleanup(func() {
		if s.nv.child != nil {
			s.nv.child.kill()
		}
	})
	s.watch = device.NewPoller("n-1", []device.Prober{s.nv}, slog.New(slog.DiscardHandler))
	for _, d := range s.pollDevices() {
		s.ids = append(s.ids, d.Id)
	}
	if len(s.ids) != 8 {
		t.Fatalf("the simulated NVML library lists %d GPUs, want 8", len(s.ids))
	}
	return s
}

func (s *simulatedHost) updateSimState(change func(*simState)) {
	s.t.Helper()
	change(&s.state)
	text, err := json.Marshal(s.state)
	if err == nil {
		err = os.WriteFile(s.path+".new", text, 0o600)
	}
	if err == nil {
		err = os.Rename(s.path+".new", s.path)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// pollDevices advances the clock by 15 seconds, polls once and returns the devices.
func (s *simulatedHost) pollDevices() []*pb.Device {
	s.clock = s.clock.Add(15 * time.Second)
	return s.watch.Poll(context.Background()).Devices
}

// formatDevices formats each device as its GPU number, its health unless OK, and its index if that
// differs from the number. An example is "6 failed at 1".
func (s *simulatedHost) formatDevices(devices []*pb.Device) string {
	var out []string
	for _, d := range devices {
		name := d.Id
		if i := slices.Index(s.ids, d.Id); i >= 0 {
			name = fmt.Sprint(i)
		}
		if h := strings.ToLower(strings.TrimPrefix(d.Health.String(), "DEVICE_HEALTH_")); h != "ok" {
			name += " " + h
		}
		if i := slices.Index(s.ids, d.Id); i != int(d.Index) {
			name += fmt.Sprintf(" at %d", d.Index)
		}
		out = append(out, name)
	}
	return strings.Join(out, ", ")
}

func (s *simulatedHost) checkPolledDevices(what, want string) {
	s.t.Helper()
	if got := s.formatDevices(s.pollDevices()); got != want {
		s.t.Errorf("%s: the polled GPUs are %q, want %q", what, got, want)
	}
}

const allGPUsHealthy = "0, 1, 2, 3, 4, 5, 6, 7"

// TestNVMLOutageMarksGPUsStaleUntilRecovery makes every NVML call fail for 60 seconds. The devices
// must become stale at the second failed probe and recover at the first successful probe.
func TestNVMLOutageMarksGPUsStaleUntilRecovery(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) { x.Outage = true })
	s.checkPolledDevices("after 15 s", allGPUsHealthy)
	const stale = "0 stale, 1 stale, 2 stale, 3 stale, 4 stale, 5 stale, 6 stale, 7 stale"
	for second := 30; second <= 60; second += 15 {
		s.checkPolledDevices(fmt.Sprintf("after %d s", second), stale)
	}
	s.updateSimState(func(x *simState) { x.Outage = false })
	for range 8 { // The child restarts after a backoff and subscribes to events again.
		if s.formatDevices(s.pollDevices()) == allGPUsHealthy {
			return
		}
	}
	s.checkPolledDevices("long after the outage", allGPUsHealthy)
}

// TestXIDEventsAreDeliveredOnceAndInOrder checks that each XID error is reported once, in order and
// for the right GPU, even after the set of GPUs changes or the child restarts.
func TestXIDEventsAreDeliveredOnceAndInOrder(t *testing.T) {
	s := newSimulatedHost(t)
	checkEvents := func(want ...simXID) {
		t.Helper()
		var got []simXID
		for deadline := time.Now().Add(time.Minute); len(got) < len(want) && time.Now().Before(deadline); {
			events, err := device.CollectEvents(context.Background(), []device.Prober{proberWithoutEvents{s.nv}, s.nv})
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range events {
				got = append(got, simXID{slices.Index(s.ids, e.DeviceID), int(e.XID)})
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("Events() delivered the XIDs %v, want %v", got, want)
		}
	}
	checkEvents()
	s.updateSimState(func(x *simState) { x.XIDs = []simXID{{3, 79}, {5, 48}} })
	checkEvents(simXID{3, 79}, simXID{5, 48})
	checkEvents()
	s.updateSimState(func(x *simState) { x.Order = []int{0, 1, 2, 4, 5, 6, 7} })
	s.pollDevices()
	s.updateSimState(func(x *simState) { x.XIDs = append(x.XIDs, simXID{7, 94}) })
	checkEvents(simXID{7, 94})
}

// TestLostAndVanishedGPUsAreReportedAsFailed checks that a GPU is reported as failed if it stops
// responding or NVML no longer lists it. The other GPUs must stay healthy even if their indexes
// change.
func TestLostAndVanishedGPUsAreReportedAsFailed(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) { x.Lost = []int{3} })
	s.checkPolledDevices("a lost GPU", "0, 1, 2, 3 failed, 4, 5, 6, 7")
	s.updateSimState(func(x *simState) { x.Lost, x.Order = nil, []int{0, 1, 2, 4, 5, 6, 7} })
	s.checkPolledDevices("a vanished GPU", "0, 1, 2, 3 failed, 4 at 3, 5 at 4, 6 at 5, 7 at 6")
	s.nv.stopChild()
	s.checkPolledDevices("after a restart of the child", "0, 1, 2, 3 failed, 4 at 3, 5 at 4, 6 at 5, 7 at 6")
	s.updateSimState(func(x *simState) { x.Order = []int{0, 1, 2, 3, 4, 5, 6, 7} })
	s.checkPolledDevices("after the GPUs returned", allGPUsHealthy)
	s.updateSimState(func(x *simState) { x.Lost = []int{0, 1, 2, 3, 4, 5, 6, 7} })
	s.checkPolledDevices("with all GPUs lost", "0 failed, 1 failed, 2 failed, 3 failed, 4 failed, 5 failed, 6 failed, 7 failed")
}

func TestGPULostAtStartupDoesNotHideOtherGPUs(t *testing.T) {
	s := newSimulatedHost(t)
	s.nv.stopChild()
	s.nv.knownGPUs = nil
	s.updateSimState(func(x *simState) { x.Lost = []int{2} })
	s.checkPolledDevices("with a lost GPU", "0, 1, "+placeholderIDPrefix+"2 failed at 2, 3, 4, 5, 6, 7")
	s.updateSimState(func(x *simState) { x.Lost = nil })
	s.checkPolledDevices("after the driver recovered", allGPUsHealthy)
}

// TestGPUsKeepIdentityWhenIndexesChange checks that the prober identifies a GPU by its UUID and not
// by its NVML index.
func TestGPUsKeepIdentityWhenIndexesChange(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) { x.Order = []int{7, 6, 5, 4, 3, 2, 1, 0} })
	s.checkPolledDevices("with reversed indexes", "7 at 0, 6 at 1, 5 at 2, 4 at 3, 3 at 4, 2 at 5, 1 at 6, 0 at 7")
	s.updateSimState(func(x *simState) { x.Lost = []int{6} })
	s.checkPolledDevices("with reversed indexes and a lost GPU", "7 at 0, 6 failed at 1, 5 at 2, 4 at 3, 3 at 4, 2 at 5, 1 at 6, 0 at 7")
	// Another GPU now responds at the lost GPU's index, so the lost GPU's index is unknown.
	s.updateSimState(func(x *simState) { x.Order = []int{6, 7, 5, 4, 3, 2, 1, 0} })
	devices := s.pollDevices()
	seen := map[string]bool{}
	for _, d := range devices {
		if seen[d.Id] {
			t.Errorf("Poll() listed device %s twice, want once", d.Id)
		}
		seen[d.Id] = true
		if i := slices.Index(s.ids, d.Id); i >= 0 && i != 6 && d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
			t.Errorf("GPU %d is %v after the indexes changed, want it healthy", i, d)
		}
	}
	for _, id := range s.ids {
		if !seen[id] {
			t.Errorf("Poll() omitted GPU %d after the indexes changed, want it listed", slices.Index(s.ids, id))
		}
	}
}

// TestRemovedMIGSlicesAreNotReportedAsVanished checks that the inventory follows a GPU's
// repartitioning, and does not report the removed slices as failed devices.
func TestRemovedMIGSlicesAreNotReportedAsVanished(t *testing.T) {
	s := newSimulatedHost(t)
	const rest = ", 1, 2, 3, 4, 5, 6, 7"
	shape := func(want string, slices ...string) {
		t.Helper()
		s.updateSimState(func(x *simState) {
			x.Slices = nil
			if slices != nil {
				x.Slices = map[int][]string{0: slices}
			}
		})
		s.checkPolledDevices(want, want+rest)
	}
	shape("MIG-a at 0, MIG-b at 0", "MIG-a 3g.20gb", "MIG-b 3g.20gb")
	shape("MIG-b at 0, MIG-c at 0, MIG-d at 0", "MIG-b 3g.20gb", "MIG-c 1g.5gb", "MIG-d 1g.5gb")
	s.updateSimState(func(x *simState) { x.Slices = map[int][]string{0: {}} })
	s.checkPolledDevices("MIG without slices", "0 failed"+rest)
	shape("MIG-e at 0", "MIG-e 7g.40gb")
	s.updateSimState(func(x *simState) { x.Order = []int{1, 2, 3, 4, 5, 6, 7} })
	if got := s.formatDevices(s.pollDevices()); !strings.Contains(got, "MIG-e failed") {
		t.Errorf("the polled devices are %q, want the vanished GPU's slice MIG-e failed", got)
	}
}

// TestNVMLHangMarksGPUsStaleUntilHelperRestarts checks that a child that hangs in the driver is
// killed, and that the devices are stale until a new child responds.
func TestNVMLHangMarksGPUsStaleUntilHelperRestarts(t *testing.T) {
	s := newSimulatedHost(t)
	child := s.nv.child.cmd.Process.Pid
	s.nv.setResponseTimeouts(300 * time.Millisecond)
	s.updateSimState(func(x *simState) { x.Hang = true })
	s.checkPolledDevices("after the first timeout", allGPUsHealthy)
	s.checkPolledDevices("after the second timeout", "0 stale, 1 stale, 2 stale, 3 stale, 4 stale, 5 stale, 6 stale, 7 stale")
	if _, err := s.nv.Events(context.Background()); err != nil {
		t.Errorf("Events() without a running NVML helper returned %v, want nil", err)
	}
	s.updateSimState(func(x *simState) { x.Hang = false })
	s.nv.setResponseTimeouts(20 * time.Second)
	s.clock = s.clock.Add(maxRestartDelay)
	s.checkPolledDevices("after the driver recovered", allGPUsHealthy)
	if s.nv.child.cmd.Process.Pid == child {
		t.Error("the prober still uses the hung NVML helper, want a new process")
	}
}

func runSimulatedNVMLChild() (exitCode int) {
	l := newNVMLServer(simulatedNVML(), "/sys")
	l.replaced = func() bool { return readSimState().Update }
	return l.serve(os.Stdin, os.Stdout)
}

// proberWithoutEvents hides every optional method of a prober.
type proberWithoutEvents struct{ device.Prober }
