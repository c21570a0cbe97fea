// Package health decides how device errors affect devices, tasks and the node. It also blocks
// devices whose memory is used by processes outside any task. The package is pure: it uses no
// clock, I/O or goroutines.
//
// A device fault lasts until the host reboots or an operator marks the device as repaired. A
// restarted agent must not assign work to a GPU that needs a reset.
package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/device"
	"llmos/agent/device/xid"
	pb "llmos/proto/llmos/v1"
)

const (
	maxFaults       = 1024 // per node; further faults still stop tasks but are not recorded
	maxRecentErrors = 512
	// How long an error is kept as a possible cause of a task failure.
	recentErrorTTL = 10 * time.Minute
	// blameWindowBefore is how long before a task's exit a device error can occur and still count
	// as the cause.
	blameWindowBefore = time.Minute
	// blameWindowAfter is how long after a task's exit a device error can be received and still
	// count as the cause.
	blameWindowAfter = 5 * time.Second
)

// DeviceFault is an error that excludes a device from new tasks.
type DeviceFault struct {
	GPU     string    `json:"gpu"` // ID of the physical GPU, which is the parent for MIG slices
	XID     uint32    `json:"xid"`
	Action  string    `json:"action"`
	Meaning string    `json:"meaning"`
	At      time.Time `json:"at"`    // time of the first occurrence
	Count   int       `json:"count"` // number of occurrences
}

// parsedAction returns the action recorded with the fault. An unknown action is treated as draining
// the device.
func (f DeviceFault) parsedAction() xid.Action {
	for a := xid.ActionIgnore; a <= xid.ActionDrainNode; a++ {
		if a.String() == f.Action {
			return a
		}
	}
	return xid.ActionDrainDevice
}

// description returns a description of the fault that stays the same while the fault lasts.
func (f DeviceFault) description() string {
	return fmt.Sprintf("XID %d (%s) at %s; %s", f.XID, f.Meaning, f.At.UTC().Format(time.RFC3339), remedyByAction[f.parsedAction()])
}

var remedyByAction = map[xid.Action]string{
	xid.ActionDrainDevice: "the GPU accepts no new tasks until you run llmos repair or reboot the host",
	xid.ActionNeedsReset:  "reset the GPU and run llmos repair, or reboot the host",
	xid.ActionDrainNode:   "reboot the host, or run llmos repair",
}

// StopOrder requests that the tasks on a set of devices be stopped.
type StopOrder struct {
	Devices      map[string]bool // set of device IDs
	Reason       string
	CausedByTask bool // the task's program caused the error, so the task fails
}

// FaultTracker records the device faults of a node. The zero value is ready to use. It is not safe
// for concurrent use.
type FaultTracker struct {
	Table  xid.Table
	faults []DeviceFault
	recent []recentError
}

// recentError is a device error that may explain a task failure.
type recentError struct {
	gpu, slice string // slice is empty if the error affects the whole GPU
	x          xid.Entry
	at         time.Time
}

// Faults returns the recorded faults, oldest first.
func (t *FaultTracker) Faults() []DeviceFault { return slices.Clone(t.faults) }

// RestoreFaults loads the faults saved by a previous agent process.
func (t *FaultTracker) RestoreFaults(faults []DeviceFault) {
	t.faults = slices.Clone(faults[:min(len(faults), maxFaults)])
}

// RecordEvents records XID errors. It returns the resulting stop orders and one log message per
// error and affected GPU. devices is the node's current inventory.
func (t *FaultTracker) RecordEvents(events []device.XIDEvent, devices []*pb.Device) (orders []StopOrder, log []string) {
	for _, e := range events {
		x := t.Table.Resolve(e.XID, e.Recovery)
		for _, gpu := range affectedGPUs(e.DeviceID, devices) {
			order, message := t.recordEvent(e, x, gpu, devices)
			log = append(log, message)
			if x.Action.StopsTasks() {
				orders = append(orders, order)
			}
		}
	}
	return orders, log
}

// recordEvent records one error on one GPU and returns its stop order and log message.
func (t *FaultTracker) recordEvent(e device.XIDEvent, x xid.Entry, gpu string, devices []*pb.Device) (StopOrder, string) {
	slice := ""
	if e.DeviceID != gpu && e.DeviceID != "" {
		slice = e.DeviceID
	}
	affected := map[string]bool{}
	for _, d := range devices {
		if gpuID := physicalGPUID(d); gpuID == gpu && (slice == "" || slice == d.Id || x.Action.RequiresRepair()) {
			affected[d.Id] = true
		}
	}
	// Errors with these two actions never excuse a task failure.
	if x.Action != xid.ActionIgnore && x.Action != xid.ActionStopTask {
		if x.Action.RequiresRepair() {
			slice = ""
		}
		t.recent = append(t.recent, recentError{gpu: gpu, slice: slice, x: x, at: e.At})
		t.recent = t.recent[max(0, len(t.recent)-maxRecentErrors):]
	}
	if x.Action.RequiresRepair() {
		t.addFault(gpu, x, e.At)
	}
	name := cmp.Or(e.DeviceID, gpu)
	return StopOrder{Devices: affected, Reason: fmt.Sprintf("%s on device %s", x, name), CausedByTask: x.Action == xid.ActionStopTask}, fmt.Sprintf("%s on device %s: %s", x, name, x.Action)
}

func (t *FaultTracker) addFault(gpu string, x xid.Entry, at time.Time) {
	for i, f := range t.faults {
		if f.GPU == gpu && f.XID == x.Code {
			t.faults[i].Count++
			// The same code can recur with a more severe recovery action.
			t.faults[i].Action = max(f.parsedAction(), x.Action).String()
			return
		}
	}
	if len(t.faults) < maxFaults {
		t.faults = append(t.faults, DeviceFault{GPU: gpu, XID: x.Code, Action: x.Action.String(), Meaning: x.Meaning, At: at, Count: 1})
	}
}

// affectedGPUs returns the physical GPU for an event's device ID, or all GPUs if the driver did not
// identify the device.
func affectedGPUs(id string, devices []*pb.Device) []string {
	var all []string
	for _, d := range devices {
		gpuID := physicalGPUID(d)
		if d.Id == id || gpuID == id {
			return []string{gpuID}
		}
		if !slices.Contains(all, gpuID) {
			all = append(all, gpuID)
		}
	}
	if id != "" {
		return []string{id} // the device is not in the current inventory
	}
	return all
}

// physicalGPUID returns the ID of d's parent GPU if d is a MIG slice, and otherwise d's own ID.
func physicalGPUID(d *pb.Device) string { return cmp.Or(d.Parent, d.Id) }

// FindFailureCause returns the device error, if any, that explains the failure of a task that used
// deviceIDs from start to ended. Such a failure is not the task's fault.
func (t *FaultTracker) FindFailureCause(deviceIDs []string, devices []*pb.Device, start, ended time.Time) (reason string, blamed bool) {
	for i := len(t.recent) - 1; i >= 0; i-- {
		r := t.recent[i]
		if r.at.Before(start) || r.at.Before(ended.Add(-blameWindowBefore)) || r.at.After(ended.Add(blameWindowAfter)) {
			continue
		}
		for _, id := range deviceIDs {
			gpuID := id
			if at := slices.IndexFunc(devices, func(d *pb.Device) bool { return d.Id == id }); at >= 0 {
				gpuID = physicalGPUID(devices[at])
			}
			if gpuID == r.gpu && (r.slice == "" || r.slice == id) {
				return fmt.Sprintf("%s on device %s", r.x, id), true
			}
		}
	}
	return "", false
}

// ExpireRecentErrors discards errors older than recentErrorTTL.
func (t *FaultTracker) ExpireRecentErrors(now time.Time) {
	t.recent = slices.DeleteFunc(t.recent, func(r recentError) bool { return now.Sub(r.at) > recentErrorTTL })
}

// ClearFaults clears the faults of device id, or of all devices if id is empty. It returns a
// description of each cleared fault.
func (t *FaultTracker) ClearFaults(id string, devices []*pb.Device) (cleared []string) {
	gpuID := id
	for _, d := range devices {
		if d.Id == id {
			gpuID = physicalGPUID(d)
		}
	}
	t.faults = slices.DeleteFunc(t.faults, func(f DeviceFault) bool {
		gone := id == "" || f.GPU == id || f.GPU == gpuID
		if gone {
			cleared = append(cleared, fmt.Sprintf("device %s: XID %d (%s)", f.GPU, f.XID, f.Meaning))
		}
		return gone
	})
	return cleared
}

// ApplyHealth returns devices annotated with their health, and the reason why the node must not
// accept new tasks, if any. blocked gives the reasons, by device ID, for healthy devices that are
// unavailable. The input is not modified.
func (t *FaultTracker) ApplyHealth(devices []*pb.Device, blocked map[string]string) (annotated []*pb.Device, unfit string) {
	annotated = slices.Clone(devices)
	for i, d := range devices {
		if f, faulty := t.mostSevereFault(physicalGPUID(d)); faulty {
			annotated[i] = proto.CloneOf(d)
			annotated[i].Health, annotated[i].Reason = pb.DeviceHealth_DEVICE_HEALTH_FAILED, f.description()
		} else if reason := blocked[d.Id]; reason != "" && d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK {
			annotated[i] = proto.CloneOf(d)
			annotated[i].Health, annotated[i].Reason = pb.DeviceHealth_DEVICE_HEALTH_BLOCKED, reason
		}
	}
	var reasons []string
	for _, f := range t.faults {
		if f.parsedAction() == xid.ActionDrainNode {
			reasons = append(reasons, fmt.Sprintf("device %s: %s", f.GPU, f.description()))
		}
	}
	return annotated, strings.Join(reasons, "; ")
}

// mostSevereFault returns the most severe fault of a GPU. The oldest fault wins a tie.
func (t *FaultTracker) mostSevereFault(gpu string) (worst DeviceFault, faulty bool) {
	for _, f := range t.faults {
		if f.GPU == gpu && (!faulty || f.parsedAction() > worst.parsedAction()) {
			worst, faulty = f, true
		}
	}
	return worst, faulty
}
