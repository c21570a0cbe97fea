package health

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"llmos/agent/device"
	"llmos/agent/device/xid"
	pb "llmos/proto/llmos/v1"
)

var fixedNow = time.Date(2026, 11, 29, 12, 0, 0, 0, time.UTC)

func testDevices() []*pb.Device {
	ok := pb.DeviceHealth_DEVICE_HEALTH_OK
	return []*pb.Device{{Id: "g0", Health: ok}, {Id: "g1", Health: ok}, {Id: "m1", Parent: "g2", Health: ok}, {Id: "m2", Parent: "g2", Health: ok}}
}

// formatStopOrders formats stop orders as text, with the devices and the reason of each order.
func formatStopOrders(orders []StopOrder) string {
	var out []string
	for _, o := range orders {
		ids := ""
		for _, d := range testDevices() {
			if o.Devices[d.Id] {
				ids += d.Id + " "
			}
		}
		out = append(out, ids+"for "+o.Reason)
	}
	return strings.Join(out, "; ")
}

func formatDeviceHealth(b *FaultTracker, blocked map[string]string) string {
	devices, unfit := b.ApplyHealth(testDevices(), blocked)
	out := ""
	for _, d := range devices {
		out += strings.ToLower(strings.TrimPrefix(d.Health.String(), "DEVICE_HEALTH_")) + " "
	}
	if unfit != "" {
		out += "unfit"
	}
	return strings.TrimSpace(out)
}

func TestXIDErrorTriggersConfiguredActionOnTasksGPUAndNode(t *testing.T) {
	const none = "ok ok ok ok"
	for _, c := range []struct {
		id     string
		xid    uint32
		orders string
		shown  string
	}{
		{"g0", 31, "", none},
		{"g0", 11, "g0 for " + xid.Table{}.Lookup(11).String() + " on device g0", none},
		{"m1", 157, "", none},
		{"g0", 109, "g0 for " + xid.Table{}.Lookup(109).String() + " on device g0", "failed ok ok ok"},
		{"g0", 8, "g0 for XID 8 (GPU stopped processing a channel) on device g0", none},
		{"m1", 94, "m1 for " + xid.Table{}.Lookup(94).String() + " on device m1", none},
		{"g2", 94, "m1 m2 for " + xid.Table{}.Lookup(94).String() + " on device g2", none},
		{"g0", 74, "", "failed ok ok ok"},
		{"m1", 74, "", "ok ok failed failed"},
		{"g1", 48, "g1 for " + xid.Table{}.Lookup(48).String() + " on device g1", "ok failed ok ok"},
		{"m1", 95, "m1 m2 for " + xid.Table{}.Lookup(95).String() + " on device m1", "ok ok failed failed"},
		{"g0", 79, "g0 for XID 79 (GPU has fallen off the bus) on device g0", "failed ok ok ok unfit"},
		{"g0", 999, "", "failed ok ok ok"},
		{"gone", 79, "for XID 79 (GPU has fallen off the bus) on device gone", none + " unfit"},
	} {
		b := &FaultTracker{}
		orders, log := b.RecordEvents([]device.XIDEvent{{DeviceID: c.id, XID: c.xid, At: fixedNow}}, testDevices())
		if got := formatStopOrders(orders); got != c.orders || len(log) != 1 {
			t.Errorf("XID %d on %s caused the stop orders %q, want %q with 1 log line (log: %v)", c.xid, c.id, got, c.orders, log)
		}
		if got := formatDeviceHealth(b, nil); got != c.shown {
			t.Errorf("the device health after XID %d on %s is %q, want %q", c.xid, c.id, got, c.shown)
		}
	}
	b := &FaultTracker{}
	if orders, log := b.RecordEvents([]device.XIDEvent{{XID: 48, At: fixedNow}}, testDevices()); len(orders) != 3 || len(log) != 3 || formatDeviceHealth(b, nil) != "failed failed failed failed" {
		t.Errorf("an XID without a device caused the log %v and the health %q, want 3 stop orders and every device failed",
			log, formatDeviceHealth(b, nil))
	}
}

func TestDeviceFaultsPersistUntilRepaired(t *testing.T) {
	b := &FaultTracker{}
	b.RecordEvents([]device.XIDEvent{{DeviceID: "g0", XID: 74, At: fixedNow}, {DeviceID: "g0", XID: 74, At: fixedNow.Add(time.Hour)}, {DeviceID: "g0", XID: 79, At: fixedNow},
		{DeviceID: "m2", XID: 48, At: fixedNow}}, testDevices())
	if f := b.Faults(); len(f) != 3 || f[0].Count != 2 || !f[0].At.Equal(fixedNow) {
		t.Fatalf("Faults() = %+v, want 3 faults, the first with count 2 and its original time", f)
	}
	devices, unfit := b.ApplyHealth(testDevices(), nil)
	want := "XID 79 (GPU has fallen off the bus) at 2026-11-29T12:00:00Z; reboot the host, or run llmos repair"
	if devices[0].Reason != want || unfit != "device g0: "+want {
		t.Errorf("the device reason is %q and the node's unfit reason is %q, want both to contain %q", devices[0].Reason, unfit, want)
	}
	xid48 := xid.Table{}.Lookup(48).String()
	next := &FaultTracker{} // A new tracker simulates an agent restart.
	next.RestoreFaults(b.Faults())
	if got := formatDeviceHealth(next, nil); got != "failed ok failed failed unfit" {
		t.Errorf("the device health after reloading the faults is %q, want \"failed ok failed failed unfit\"", got)
	}
	if got := fmt.Sprint(next.ClearFaults("m1", testDevices())); got != "[device g2: "+xid48+"]" || formatDeviceHealth(next, nil) != "failed ok ok ok unfit" {
		t.Errorf("ClearFaults(m1) = %s and left the health %q, want g2 cleared and \"failed ok ok ok unfit\"", got, formatDeviceHealth(next, nil))
	}
	if got := next.ClearFaults("", testDevices()); len(got) != 2 || formatDeviceHealth(next, nil) != "ok ok ok ok" {
		t.Errorf("ClearFaults() for all devices = %v and left the health %q, want 2 faults cleared and every device ok",
			got, formatDeviceHealth(next, nil))
	}
	if got := next.ClearFaults("g0", testDevices()); got != nil {
		t.Errorf("ClearFaults() on a healthy device = %v, want nil", got)
	}
}

// TestTaskIsNotBlamedForFailureSoonAfterXIDError checks that a task is not blamed for a failure that closely
// follows a hardware error on its device.
func TestTaskIsNotBlamedForFailureSoonAfterXIDError(t *testing.T) {
	b := &FaultTracker{}
	at := func(s int) time.Time { return fixedNow.Add(time.Duration(s) * time.Second) }
	b.RecordEvents([]device.XIDEvent{{DeviceID: "g0", XID: 74, At: at(100)}, {DeviceID: "m1", XID: 94, At: at(100)}, {DeviceID: "g1", XID: 31, At: at(100)}}, testDevices())
	for _, c := range []struct {
		held         string
		began, ended int
		blamed       bool
	}{
		{"g0", 0, 101, true}, {"g0", 0, 98, true}, {"g0", 0, 90, false}, {"g0", 0, 159, true}, {"g0", 0, 161, false}, {"g0", 101, 102, false},
		{"g1", 0, 101, false}, {"m1", 0, 101, true}, {"m2", 0, 101, false},
	} {
		reason, blamed := b.FindFailureCause([]string{"other", c.held}, testDevices(), at(c.began), at(c.ended))
		if blamed != c.blamed || blamed != (reason != "") {
			t.Errorf("case %+v: FindFailureCause() = %q, %v; want a cause: %v", c, reason, blamed, c.blamed)
		}
	}
	b.ExpireRecentErrors(at(100 + 601))
	if _, blamed := b.FindFailureCause([]string{"g0"}, testDevices(), at(0), at(101)); blamed {
		t.Error("FindFailureCause() blamed an expired XID error, want no cause")
	}
	b.RecordEvents([]device.XIDEvent{{DeviceID: "g0", XID: 39, At: at(1000)}}, testDevices())
	if reason, blamed := b.FindFailureCause([]string{"g0"}, testDevices(), at(0), at(1001)); blamed {
		t.Errorf("FindFailureCause() = %q for an XID that the program caused, want no cause", reason)
	}
}

func TestGPUUsedByUnmanagedProcessIsUnavailable(t *testing.T) {
	b, blocks := &FaultTracker{}, &DeviceBlocker{}
	healthAfterSample := func(use device.Usage) string {
		return formatDeviceHealth(b, blocks.UpdateBlocked(ForeignUsageByDevice(use, func(pid int) bool { return pid < 100 })))
	}
	process := func(pid int, gib int64) device.Usage {
		return device.Usage{Processes: []device.ProcessUsage{{DeviceID: "g0", PID: pid, MemoryBytes: gib << 30}, {DeviceID: "g1", PID: 7, MemoryBytes: 70 << 30}}}
	}
	const free, blocked = "ok ok ok ok", "blocked ok ok ok"
	for i, step := range []struct {
		use  device.Usage
		want string
	}{
		{process(50, 40), free}, {process(500, 40), free}, {process(50, 40), free}, // A process that is just exiting does not block the device.
		{process(500, 40), free}, {process(500, 41), blocked}, {process(500, 42), blocked},
		{process(50, 1), blocked}, {process(500, 42), blocked}, {process(50, 1), blocked}, {process(50, 1), free},
		{process(500, 0), free}, {process(500, 0), free},
		{device.Usage{Metrics: map[string]device.Metrics{"g0": {UsedBytes: 1 << 30}}}, free}, {device.Usage{Metrics: map[string]device.Metrics{"g0": {UsedBytes: 1 << 30}}}, free},
		{device.Usage{Metrics: map[string]device.Metrics{"g0": {UsedBytes: 9 << 30}}}, free}, {device.Usage{Metrics: map[string]device.Metrics{"g0": {UsedBytes: 9 << 30}}}, blocked},
	} {
		if got := healthAfterSample(step.use); got != step.want {
			t.Errorf("step %d: the device health is %q, want %q", i, got, step.want)
		}
	}
	blocks = &DeviceBlocker{}
	four := device.Usage{}
	for pid := range 4 {
		four.Processes = append(four.Processes, device.ProcessUsage{DeviceID: "g0", PID: 504 - pid, MemoryBytes: 1 << 30})
	}
	healthAfterSample(four)
	blocked2 := blocks.UpdateBlocked(ForeignUsageByDevice(four, func(int) bool { return false }))
	if want := "4.0 GiB of GPU memory is in use by processes 501, 502, 503 and 1 more, outside this node's tasks"; blocked2["g0"] != want {
		t.Errorf("the reason for blocking g0 is %q, want %q", blocked2["g0"], want)
	}
	b.RecordEvents([]device.XIDEvent{{DeviceID: "g0", XID: 79, At: fixedNow}}, testDevices())
	if got := formatDeviceHealth(b, blocked2); got != "failed ok ok ok unfit" {
		t.Errorf("the health of a failed and blocked GPU is %q, want \"failed ok ok ok unfit\"", got)
	}
	never := &DeviceBlocker{ThresholdBytes: -1}
	for range 3 {
		if reason := never.UpdateBlocked(ForeignUsageByDevice(four, func(int) bool { return false })); len(reason) > 0 {
			t.Errorf("UpdateBlocked() with blocking disabled = %v, want no blocked devices", reason)
		}
	}
}

func TestDeviceProblemsHaveReadableDescriptions(t *testing.T) {
	ok, stale := pb.DeviceHealth_DEVICE_HEALTH_OK, pb.DeviceHealth_DEVICE_HEALTH_STALE
	n := &pb.Node{Name: "n1", Devices: []*pb.Device{{Id: "a", Kind: "gpu", Health: stale, Reason: "updated"}, {Id: "b", Kind: "gpu", Index: 1, Health: ok}, {Id: "c", Kind: "gpu", Index: 2, Health: stale, Reason: "updated"},
		{Id: "d", Index: 3, Health: pb.DeviceHealth_DEVICE_HEALTH_GONE}, {Id: "e", Kind: "gpu", Index: 4, Health: ok, Reason: "slow"}}}
	want := "n1: gpu 0, 2 are stale: updated\nn1: device 3 (d) is gone\nn1: gpu 4 (e): slow"
	if got := strings.Join(DescribeDeviceProblems(n), "\n"); got != want {
		t.Errorf("DescribeDeviceProblems() =\n%s\nwant\n%s", got, want)
	}
}

func TestNVLinkErrorsFollowGPURecoveryAction(t *testing.T) {
	const healthy, drained = "ok ok ok ok", "failed ok ok ok"
	for _, c := range []struct {
		overrides string
		code      uint32
		recovery  xid.Recovery
		stops     bool
		want      string
	}{
		{"", 145, xid.RecoveryNone, false, healthy},
		{"", 154, xid.RecoveryNone, false, healthy},
		{"", 149, xid.RecoveryReset, true, drained},
		{"", 144, xid.RecoveryDrainP2P, true, drained},
		{"", 150, xid.RecoveryDrainAndReset, false, drained},
		{"", 154, xid.RecoveryReboot, true, drained + " unfit"},
		{"", 145, xid.RecoveryUnknown, false, drained},
		{"", 145, xid.RecoverySystemReboot + 1, false, drained},
		{"", 48, xid.RecoveryNone, true, drained},
		{"145=needs reset", 145, xid.RecoveryNone, true, drained},
		{"154=ignore", 154, xid.RecoveryReboot, false, healthy},
	} {
		table, err := xid.ParseOverrides(t.Context(), c.overrides)
		if err != nil {
			t.Fatal(err)
		}
		tracker := &FaultTracker{Table: table}
		orders, _ := tracker.RecordEvents([]device.XIDEvent{{DeviceID: "g0", XID: c.code, Recovery: c.recovery, At: fixedNow}}, testDevices())
		if got := formatDeviceHealth(tracker, nil); got != c.want || (len(orders) > 0) != c.stops {
			t.Errorf("case %+v: the device health is %q with %d stop orders, want %q and a stop: %v", c, got, len(orders), c.want, c.stops)
		}
	}
}

func TestRepeatedXIDKeepsMostSevereRecoveryAction(t *testing.T) {
	tracker := &FaultTracker{}
	for _, recovery := range []xid.Recovery{xid.RecoveryDrainAndReset, xid.RecoveryReboot, xid.RecoveryReset} {
		tracker.RecordEvents([]device.XIDEvent{{DeviceID: "g0", XID: 154, Recovery: recovery, At: fixedNow}}, testDevices())
	}
	if got, want := formatDeviceHealth(tracker, nil), "failed ok ok ok unfit"; got != want {
		t.Errorf("the device health after a repeated XID is %q, want %q", got, want)
	}
}
