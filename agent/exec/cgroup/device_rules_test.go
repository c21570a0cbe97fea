package cgroup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCgroupDeviceRulesCoverDriverFilesAndGrantedDevices(t *testing.T) {
	dir := t.TempDir()
	table := filepath.Join(dir, "devices")
	if err := os.WriteFile(table, []byte("Character devices:\n  1 mem\n511 nvidia-uvm\n510 nvidia-caps\n\nBlock devices:\n  7 nvidia-uvm\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(deviceRulesForDrivers(table, controlDriverNames)); got != "[c 511:* rw]" {
		t.Errorf("deviceRulesForDrivers() = %s, want [c 511:* rw]", got)
	}
	without, with := BuildDeviceRules(nil, nil), BuildDeviceRules([]string{"/dev/full"}, []string{"/dev/tty"})
	if got := fmt.Sprint(with[len(without):]); !strings.Contains(got, "c 1:7 rw") || !strings.Contains(got, "c 5:0 rw") {
		t.Errorf("the rules for granted and allowed devices are %s, want c 1:7 rw and c 5:0 rw", got)
	}
}

func TestCgroupDeviceRulesControlAccessToDeviceFiles(t *testing.T) {
	some := BuildDeviceRules([]string{"/dev/full"}, nil)
	for _, c := range []struct {
		rules []DeviceRule
		file  string
		want  bool
	}{
		{nil, "/dev/kmsg", true}, // Without rules, nothing is restricted.
		{some, "/dev/full", true},
		{some, "/dev/kmsg", false}, // The rules allow mknod but not reading.
		{some, "/no/such", false},
		{[]DeviceRule{{'c', 1, anyDeviceNumber, "rw"}}, "/dev/kmsg", true},
		{[]DeviceRule{{'b', 1, anyDeviceNumber, "rw"}, {'c', 1, 11, "r"}}, "/dev/kmsg", false},
	} {
		if got := AllowsDevice(c.rules, c.file); got != c.want {
			t.Errorf("AllowsDevice(%s) with the rules %v = %v, want %v", c.file, c.rules, got, c.want)
		}
	}
}
