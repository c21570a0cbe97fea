package nvidia

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/device"
	"llmos/agent/exec/procfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

const (
	responseTimeout = 10 * time.Second
	// Timeout for a child's first response; initializing each idle GPU takes seconds.
	firstResponseTimeout = 2 * time.Minute
	partitionTimeout     = 90 * time.Second // timeout for destroying and creating MIG slices
	driverRetryInterval  = 30 * time.Second // interval between checks for a missing driver
	minRestartDelay      = time.Second      // initial delay before restarting a failed child
	maxRestartDelay      = 60 * time.Second
	childCommand         = "nvml-probe"
	maxChildStderrBytes  = 4 << 10 // maximum bytes kept from the child's stderr
	reasonVanished       = "NVML no longer lists the GPU"
)

// nvmlProber is a Prober that makes all NVML calls in a child process, because a broken driver can
// crash or hang its caller.
type nvmlProber struct {
	command        []string // argv of the child
	env            []string
	log            *slog.Logger
	now            func() time.Time
	inPIDNamespace func() bool           // replaceable in tests
	driver         kernelDriver          // source of GPU information that does not need NVML
	initializing   atomic.Bool           // true while waiting for a child's first response
	memoryNodes    atomic.Pointer[[]int] // from the last successful probe; nil until then
	migSlices      migSlices
	visible        *visibleSet // guarded by sem, except for the nil check

	responseTimeout, firstResponseTimeout, driverRetryInterval, minRestartDelay time.Duration

	sem            chan struct{} // cancelable mutex that guards the fields below
	child          *nvmlChild
	childResponded bool       // whether the current child has responded at least once
	killedChild    *nvmlChild // killed child that may still be stuck in the driver
	lastRequestID  uint64     // ID of the most recent request
	nextStart      time.Time  // earliest time to start a child; zero means immediately
	failures       int        // consecutive failures of the child
	noDriver       bool       // whether the last child found no driver
	foundDevices   bool       // whether devices were ever found; if so, a missing driver is an error
	lastErr        error
	lastSetupError string                  // last driver setup error, to avoid logging duplicates
	knownGPUs      map[string][]*pb.Device // last listed devices, by GPU UUID
}

// NewProber returns a prober for NVIDIA GPUs. The self argument is the path of the llmos binary,
// which is run as `<self> nvml-probe`.
//
// A missing driver is not an error, and the prober checks again every 30 seconds. A child that
// crashes, times out or sends an invalid response is killed and restarted with exponential backoff.
// Probes fail during the backoff.
func NewProber(self string, log *slog.Logger) device.Prober {
	n := newNVMLProber([]string{self, childCommand}, childEnv(), log)
	n.driver = kernelDriver{readState: func() DriverState { return ReadDriverState("/") }, prepare: newDriverSetup().EnsureReady}
	n.visible = newVisibleSet(os.LookupEnv(VisibleDevicesEnvVar))
	return n
}

func newNVMLProber(command, env []string, log *slog.Logger) *nvmlProber {
	return &nvmlProber{command: command, env: env, log: log, now: time.Now, inPIDNamespace: func() bool { return !procfs.InHostPIDNamespace() }, sem: make(chan struct{}, 1),
		driver:          kernelDriver{readState: func() DriverState { return DriverState{} }, prepare: func(context.Context) error { return nil }},
		responseTimeout: responseTimeout, firstResponseTimeout: firstResponseTimeout, driverRetryInterval: driverRetryInterval, minRestartDelay: minRestartDelay}
}

// Name returns "nvml".
func (n *nvmlProber) Name() string { return "nvml" }

// Probe returns the current devices, starting the NVML child if necessary.
func (n *nvmlProber) Probe(ctx context.Context) ([]*pb.Device, error) {
	if err := n.lock(ctx); err != nil {
		return nil, err
	}
	defer n.unlock()
	if wait := n.nextStart.Sub(n.now()); n.child == nil && wait > 0 {
		if n.noDriver && !n.foundDevices {
			return n.visible.filter(n.driver.devicesWithoutDriver()), nil
		}
		return nil, fmt.Errorf("waiting %v before restarting the NVML helper process: %w", wait.Round(time.Second), n.lastErr)
	}
	a, err := n.listDevices(ctx)
	if err == nil && a.LibraryReplaced {
		// The driver was upgraded, but the child still has the old library loaded. Start a new
		// child, which sees the driver as a new task would.
		n.log.Info("NVIDIA driver changed; restarting NVML")
		n.stopChild()
		a, err = n.listDevices(ctx)
	}
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		n.stopChild() // a late response would be mistaken for the response to the next request
		return nil, err
	}
	if err != nil {
		return nil, n.stopChildAndBackOff(err)
	}
	if a.NoDriver {
		// The dynamic loader caches the failure, so only a new process can find a driver that is
		// installed later.
		n.stopChild()
		n.noDriver, n.nextStart = true, n.now().Add(n.driverRetryInterval)
		n.lastErr = device.UnusableError(reasonDriverGone)
		if n.foundDevices {
			return nil, n.lastErr
		}
		return n.visible.filter(n.driver.devicesWithoutDriver()), nil
	}
	if n.noDriver || !n.foundDevices {
		n.log.Info("NVML initialized", "driver", a.Driver, "devices", len(a.Devices))
	}
	n.noDriver = false
	n.failures = 0
	n.memoryNodes.Store(&a.MemoryNodes)
	n.migSlices.update(a.Devices)
	n.foundDevices = n.foundDevices || len(a.Devices) > 0
	// The second filter removes the placeholders of the other GPUs on the PCI bus.
	return n.visible.filter(n.driver.reconcileDevices(n.appendVanishedGPUs(n.visible.filterListed(a.toDevices())), a.Driver)), nil
}

// listDevices requests the device list, with a longer timeout for a new child. It first repeats the
// driver setup, because modules or device files may have been removed since the last probe.
func (n *nvmlProber) listDevices(ctx context.Context) (childResponse, error) {
	timeout := n.responseTimeout
	if n.child == nil || !n.childResponded {
		timeout = n.firstResponseTimeout
		n.initializing.Store(true)
		defer n.initializing.Store(false)
	}
	problem := ""
	if err := n.driver.prepare(ctx); err != nil {
		problem = err.Error()
	}
	if problem != "" && problem != n.lastSetupError {
		n.log.Warn("NVIDIA driver setup is incomplete; GPUs are not usable", "reason", problem)
	}
	n.lastSetupError = problem
	a, err := n.callChild(ctx, childRequest{}, timeout)
	switch {
	case err != nil:
		return childResponse{}, err
	case a.Unusable != "":
		return childResponse{}, device.UnusableError(a.Unusable)
	case a.Error != "":
		return childResponse{}, fmt.Errorf("NVML: %s", a.Error)
	}
	return a, nil
}

// ExpectedDevices returns the NVIDIA GPUs on the PCI bus, without using NVML. It returns none if only
// some GPUs are visible, because only NVML can tell which.
func (n *nvmlProber) ExpectedDevices() []*pb.Device {
	if n.visible != nil {
		return nil
	}
	return n.driver.expectedDevices()
}

// MemoryNodes returns the NUMA nodes that consist of GPU memory.
func (n *nvmlProber) MemoryNodes() []int {
	if nodes := n.memoryNodes.Load(); nodes != nil {
		return *nodes
	}
	return nil
}

// appendVanishedGPUs appends previously listed GPUs that have disappeared, marked failed, so that
// the loss is visible to operators. MIG slices of a GPU that is still present may come and go
// freely.
func (n *nvmlProber) appendVanishedGPUs(devices []*pb.Device) []*pb.Device {
	now := map[string][]*pb.Device{}
	for _, d := range devices {
		if !strings.HasPrefix(d.Id, placeholderIDPrefix) {
			id := cmp.Or(d.Parent, d.Id)
			now[id] = append(now[id], proto.CloneOf(d))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(n.knownGPUs)) {
		if now[id] != nil {
			continue
		}
		now[id] = n.knownGPUs[id]
		for _, d := range n.knownGPUs[id] {
			gone := proto.CloneOf(d)
			gone.Health, gone.Reason = pb.DeviceHealth_DEVICE_HEALTH_FAILED, reasonVanished
			devices = append(devices, gone)
		}
	}
	n.knownGPUs = now
	return devices
}

// lock acquires exclusive access to the child. It returns an error if ctx is done first.
func (n *nvmlProber) lock(ctx context.Context) error {
	select {
	case n.sem <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stopped waiting for the NVML helper process: %w", context.Cause(ctx))
	}
}

func (n *nvmlProber) unlock() { <-n.sem }

// Usage returns device metrics and per-process memory from the child. It never starts a child. An
// unresponsive child is killed, but a child that reports an NVML error keeps running.
func (n *nvmlProber) Usage(ctx context.Context) (device.Usage, error) {
	if err := n.lock(ctx); err != nil {
		return device.Usage{}, err
	}
	defer n.unlock()
	switch {
	case n.child == nil && n.noDriver && !n.foundDevices:
		return device.Usage{}, nil // without a driver there are no devices and no usage
	case n.child == nil:
		return device.Usage{}, errors.New("the NVML helper process is not running")
	}
	a, err := n.callRunningChild(ctx, childRequest{Usage: true}, n.responseTimeout)
	if err != nil {
		return device.Usage{}, err
	}
	use := a.toUsage()
	if n.inPIDNamespace() { // NVML reports the process IDs of the host
		use.Processes, use.ProcessesUnknown = nil, true
	}
	return use, nil
}

// Events returns the XID errors that the child has collected since the last call. It never starts a
// child.
func (n *nvmlProber) Events(ctx context.Context) ([]device.XIDEvent, error) {
	if err := n.lock(ctx); err != nil {
		if n.initializing.Load() {
			return nil, nil // the XID listener has not started yet
		}
		return nil, err
	}
	defer n.unlock()
	if n.child == nil {
		return nil, nil // Probe reports that the child is not running
	}
	a, err := n.callRunningChild(ctx, childRequest{Events: true}, n.responseTimeout)
	if err != nil {
		return nil, err
	}
	var out []device.XIDEvent
	for _, e := range a.Events {
		if n.visible.hides(e.UUID) {
			continue // the GPU belongs to another user of the host
		}
		out = append(out, device.XIDEvent{DeviceID: e.UUID, XID: e.XID, Recovery: e.Recovery, At: time.UnixMilli(e.AtMS)})
	}
	return out, nil
}

// PartitionMIG replaces the GPU's MIG slices with slices of the given profiles. An empty list
// disables MIG.
func (n *nvmlProber) PartitionMIG(ctx context.Context, gpu string, profiles []string) error {
	if err := n.lock(ctx); err != nil {
		return err
	}
	defer n.unlock()
	if n.child == nil {
		return errors.New("the NVML helper process is not running")
	}
	_, err := n.callRunningChild(ctx, childRequest{Partition: &partitionRequest{UUID: gpu, Profiles: profiles}}, partitionTimeout)
	return err
}

// callRunningChild sends a request to the running child. An unresponsive child is killed, but a
// child that reports an NVML error keeps running.
func (n *nvmlProber) callRunningChild(ctx context.Context, q childRequest, timeout time.Duration) (childResponse, error) {
	a, err := n.callChild(ctx, q, timeout)
	switch {
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
		n.stopChild() // a late response would be mistaken for the response to the next request
		return childResponse{}, err
	case err != nil:
		return childResponse{}, n.stopChildAndBackOff(err)
	case a.Unusable != "" || a.Error != "":
		return childResponse{}, fmt.Errorf("NVML: %s", cmp.Or(a.Unusable, a.Error))
	case a.NoDriver:
		return childResponse{}, errors.New("the NVIDIA driver is not loaded")
	}
	return a, nil
}

// callChild starts a child if necessary, sends a request and validates the response.
func (n *nvmlProber) callChild(ctx context.Context, q childRequest, timeout time.Duration) (childResponse, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("the NVML helper process did not respond within %v", timeout))
	defer cancel()
	if n.killedChild != nil {
		// Do not start a new child until the killed child has exited. Otherwise a hung driver would
		// accumulate unkillable processes.
		select {
		case <-n.killedChild.exited:
			n.killedChild = nil
		case <-ctx.Done():
			return childResponse{}, fmt.Errorf("the NVML helper process (PID %d) is stuck in the driver and cannot be killed: %w", n.killedChild.cmd.Process.Pid, context.Cause(ctx))
		}
	}
	if n.child == nil {
		c, err := startChild(n.command, n.env)
		if err != nil {
			return childResponse{}, err
		}
		n.child, n.childResponded = c, false
	}
	n.lastRequestID++
	q.ID = n.lastRequestID
	a, err := n.child.roundTrip(ctx, q)
	if err != nil {
		return childResponse{}, err
	}
	if err := a.validate(n.lastRequestID); err != nil {
		return childResponse{}, fmt.Errorf("invalid response from the NVML helper process: %w", err)
	}
	n.childResponded = true
	return a, nil
}

// stopChildAndBackOff kills the child, increases the restart delay and returns err.
func (n *nvmlProber) stopChildAndBackOff(err error) error {
	n.stopChild()
	n.nextStart = n.now().Add(backoff.Delay(n.minRestartDelay, maxRestartDelay, n.failures))
	n.failures++
	n.noDriver = false
	n.lastErr = err
	return err
}

func (n *nvmlProber) stopChild() {
	if n.child != nil {
		n.child.kill()
		n.killedChild, n.child = n.child, nil
	}
}
