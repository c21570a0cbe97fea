package device

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

const (
	// probeTimeout is how long a poll waits for a prober. A late prober is not called again; the
	// next poll waits for the same call.
	probeTimeout = 15 * time.Second
	// firstProbeTimeout replaces probeTimeout for the first poll, which delays the agent's
	// registration. It is short because eight idle GPUs can take 30 seconds to respond.
	firstProbeTimeout = 5 * time.Second
	// maxProbeDuration is the timeout for one Probe call.
	maxProbeDuration = 3 * time.Minute
	// failuresUntilStale is the number of consecutive probe failures after which devices become
	// STALE. A single failure is often just a busy driver.
	failuresUntilStale = 2
	// minWatchInterval is the shortest allowed poll interval. It prevents a busy loop.
	minWatchInterval = 10 * time.Millisecond
)

// proberState holds a prober and its latest result.
type proberState struct {
	prober   Prober
	devices  []*pb.Device
	answered bool             // whether a probe has ever succeeded
	pending  chan probeResult // receives the result of the running probe; nil if no probe is running
	failures int
	reason   string // reason for the latest failure; empty after a success
}

type probeResult struct {
	devices []*pb.Device
	err     error
}

// expectedLister is a Prober that can list its devices before the driver responds.
type expectedLister interface {
	Prober
	// ExpectedDevices returns the devices with Health and Reason unset. It does not block and may
	// be called concurrently with Probe.
	ExpectedDevices() []*pb.Device
}

// UnusableError is a probe error meaning that the devices cannot take new tasks until an operator
// intervenes. The text is a user-facing message that includes the fix. Unlike other errors, it
// makes the devices STALE on the first occurrence.
type UnusableError string

// Error returns the message.
func (e UnusableError) Error() string { return string(e) }

// reasonInitializing is the health reason for devices whose driver has not responded yet.
const reasonInitializing = "waiting for the first response from the device driver, which can take two minutes after the host boots"

// Poller merges the results of several probers into an Inventory and tracks their failures.
// It is not safe for concurrent use.
type Poller struct {
	nodeID       string
	probers      []*proberState
	log          *slog.Logger
	host         HostInfo
	root         string        // root of the host's file tree; replaceable in tests
	droppedCount int           // number of devices dropped from the last inventory
	timeout      time.Duration // how long Poll waits for probers; 0 means probeTimeout
}

// NewPoller returns a Poller that has not called its probers yet.
func NewPoller(nodeID string, probers []Prober, log *slog.Logger) *Poller {
	w := &Poller{nodeID: nodeID, root: "/", log: log}
	for _, p := range probers {
		w.probers = append(w.probers, &proberState{prober: p})
	}
	return w
}

// Watch probes once and returns the first inventory. It then probes at every interval and sends
// each changed inventory on changes. A slow receiver gets only the newest inventory. The channel is
// closed when ctx is done.
//
// A prober that fails or is slow at first is logged and retried, and contributes only its expected
// devices until it succeeds. Watch returns an error if the interval is too short or the host's
// resources cannot be read.
func Watch(ctx context.Context, nodeID string, probers []Prober, interval time.Duration, log *slog.Logger) (first Inventory, changes <-chan Inventory, err error) {
	if interval < minWatchInterval {
		return Inventory{}, nil, fmt.Errorf("invalid device polling interval %v: must be at least %v", interval, minWatchInterval)
	}
	host, err := ProbeHost()
	if err != nil {
		return Inventory{}, nil, fmt.Errorf("cannot monitor the devices of node %s: %w", nodeID, err)
	}
	w := NewPoller(nodeID, probers, log)
	w.host, w.timeout = host, firstProbeTimeout
	first = w.Poll(ctx)
	w.timeout = probeTimeout
	out := make(chan Inventory, 1)
	go w.run(ctx, first, interval, out)
	return first, out, nil
}

func (pl *Poller) run(ctx context.Context, last Inventory, interval time.Duration, out chan Inventory) {
	defer close(out)
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		// A pending first probe makes Poll block, so no tick is needed.
		if !pl.hasPendingFirstProbe() {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
		}
		// Reread the host, because cgroup limits can change while the agent runs.
		if host, err := ProbeHost(); err == nil {
			pl.host = host
		}
		next := pl.Poll(ctx)
		if ctx.Err() != nil {
			return
		}
		if next.Equal(last) {
			continue
		}
		last = next
		select {
		case <-out: // discard the outdated inventory that was not received
		default:
		}
		out <- next
	}
}

// hasPendingFirstProbe reports whether a prober that has never succeeded has a probe in progress.
func (pl *Poller) hasPendingFirstProbe() bool {
	return slices.ContainsFunc(pl.probers, func(p *proberState) bool { return p.pending != nil && !p.answered })
}

// Poll runs all probers concurrently and returns the merged inventory. A hung prober delays the
// result by at most the poll timeout.
func (pl *Poller) Poll(ctx context.Context) Inventory {
	waitCtx, cancel := context.WithTimeout(ctx, cmp.Or(pl.timeout, probeTimeout))
	defer cancel()
	for _, p := range pl.probers {
		p.startProbe(ctx)
	}
	lists := make([][]*pb.Device, len(pl.probers))
	var memoryNodes []int
	for i, p := range pl.probers {
		select {
		case a := <-p.pending:
			p.finishProbe(ctx, a, pl.log)
		case <-waitCtx.Done():
			select { // prefer a result that is ready, even if another prober used up the timeout
			case a := <-p.pending:
				p.finishProbe(ctx, a, pl.log)
			default:
				p.recordTimeout(ctx, pl.log)
			}
		}
		lists[i] = p.currentDevices()
		if l, ok := p.prober.(memoryNodeLister); ok {
			memoryNodes = append(memoryNodes, l.MemoryNodes()...)
		}
	}
	devices, dropped := mergeDevices(lists...)
	if len(dropped) != pl.droppedCount {
		pl.droppedCount = len(dropped)
		if len(dropped) > 0 {
			pl.log.Warn("ignoring devices that have a duplicate ID or exceed the device limit", "node", pl.nodeID, "devices", dropped, "limit", MaxDevices)
		}
	}
	return Inventory{Host: pl.host.withoutDeviceMemory(pl.root, memoryNodes), Devices: devices}
}

// startProbe starts a probe in the background unless the previous probe is still pending.
func (p *proberState) startProbe(ctx context.Context) {
	if p.pending != nil {
		return
	}
	answer := make(chan probeResult, 1)
	p.pending = answer
	go func() {
		ctx, cancel := context.WithTimeout(ctx, maxProbeDuration)
		defer cancel()
		devices, err := p.prober.Probe(ctx)
		answer <- probeResult{devices, err}
	}()
}

// finishProbe records the result of the pending probe.
func (p *proberState) finishProbe(ctx context.Context, a probeResult, log *slog.Logger) {
	p.pending = nil
	if ctx.Err() == nil {
		p.recordResult(a.devices, a.err, log)
	}
}

// recordTimeout records that the prober has not responded in time. A slow first probe does not
// count as a failure.
func (p *proberState) recordTimeout(ctx context.Context, log *slog.Logger) {
	if ctx.Err() != nil {
		return
	}
	if p.answered || p.failures > 0 {
		p.recordResult(nil, errors.New("the previous device query has not returned yet"), log)
		return
	}
	if p.reason == "" {
		log.Info("device discovery is still running; the agent continues in the meantime", "prober", p.prober.Name())
	}
	p.reason = reasonInitializing
}

// recordResult records a probe result and logs transitions between success and failure.
func (p *proberState) recordResult(devices []*pb.Device, err error, log *slog.Logger) {
	if err == nil {
		if p.failures > 0 {
			log.Info("device discovery recovered", "prober", p.prober.Name(), "devices", len(devices), "failures", p.failures)
		}
		p.devices, p.failures, p.reason, p.answered = devices, 0, "", true
		return
	}
	p.failures++
	if unusable, ok := errors.AsType[UnusableError](err); ok {
		if p.reason != string(unusable) {
			log.Warn("devices cannot accept new tasks", "prober", p.prober.Name(), "reason", string(unusable))
		}
		p.failures, p.reason = max(p.failures, failuresUntilStale), string(unusable)
		return
	}
	if p.failures == 1 {
		log.Warn("device discovery failed", "prober", p.prober.Name(), "err", err)
	}
	if p.failures <= failuresUntilStale {
		// Freeze the reason once the devices are stale. Otherwise an error text that varies between
		// attempts would change the inventory on every poll.
		p.reason = fmt.Sprintf("%s device discovery is failing: %v", p.prober.Name(), err)
	}
}

// currentDevices returns the prober's devices with their current health.
func (p *proberState) currentDevices() []*pb.Device {
	if p.answered {
		if p.failures < failuresUntilStale {
			return p.devices
		}
		return markStale(p.devices, p.reason)
	}
	e, expects := p.prober.(expectedLister)
	if !expects || p.reason == "" {
		return nil
	}
	devices := e.ExpectedDevices()
	for _, d := range devices {
		d.Health, d.Reason = pb.DeviceHealth_DEVICE_HEALTH_STALE, p.reason
	}
	return devices
}
