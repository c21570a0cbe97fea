package nodestatus

import (
	"fmt"
	"testing"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

func TestNVLinkDomainLabelFollowsDevices(t *testing.T) {
	monitor := func(labels map[string]string) *Monitor {
		return NewMonitor(MonitorOptions{Node: &pb.Node{Id: "n-1", Labels: labels}, Dir: mustOpenDataDir(t, t.TempDir()), Log: discardLogger})
	}
	check := func(m *Monitor, want string, domains ...string) {
		t.Helper()
		var inventory device.Inventory
		for i, domain := range domains {
			inventory.Devices = append(inventory.Devices, &pb.Device{Id: fmt.Sprint("g", i), NvlinkDomain: domain})
		}
		m.SetInventory(inventory)
		if got, has := m.Record.Current().Labels["nvlink_domain"]; got != want || has != (want != "") {
			t.Errorf("GPUs in the domains %q: the label is %q (set: %v), want %q", domains, got, has, want)
		}
	}
	m := monitor(nil)
	check(m, "", "", "")
	check(m, "a.1", "a.1", "a.1")
	check(m, "a.2", "", "a.2", "")
	check(m, "", "a.1", "a.2")

	check(monitor(map[string]string{"nvlink_domain": "configured"}), "configured", "a.1")

	full := map[string]string{}
	for i := range maxNodeLabels {
		full[fmt.Sprint("label", i)] = "x"
	}
	check(monitor(full), "", "a.1")
}
