package cgroup

import (
	"bufio"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// This file converts the device files that a task may use to cgroup rules.

// anyDeviceNumber matches every major or minor number in a DeviceRule.
const anyDeviceNumber = -1

// DeviceRule allows access to device files by type and device number.
type DeviceRule struct {
	kind         byte   // 'c' or 'b'
	major, minor int64  // may be anyDeviceNumber
	access       string // any of r, w and m (mknod)
}

func (r DeviceRule) String() string {
	number := func(n int64) string {
		if n == anyDeviceNumber {
			return "*"
		}
		return strconv.FormatInt(n, 10)
	}
	return string(r.kind) + " " + number(r.major) + ":" + number(r.minor) + " " + r.access
}

// defaultDeviceRules apply to every task. Allowing mknod is safe, because creating a device file
// grants no access to the device.
var defaultDeviceRules = []DeviceRule{
	{'c', anyDeviceNumber, anyDeviceNumber, "m"},
	{'b', anyDeviceNumber, anyDeviceNumber, "m"},
	{'c', 1, 3, "rwm"}, // null
	{'c', 1, 5, "rwm"}, // zero
	{'c', 1, 7, "rwm"}, // full
	{'c', 1, 8, "rwm"}, // random
	{'c', 1, 9, "rwm"}, // urandom
	{'c', 5, 0, "rwm"}, // tty
	{'c', 5, 2, "rwm"}, // ptmx
	{'c', 136, anyDeviceNumber, "rwm"},
}

// controlDriverNames are the drivers of control devices, as named in /proc/devices. That file lists
// the major numbers even before the device files exist.
var controlDriverNames = []string{"nvidia-uvm", "nvidia-caps-imex-channels", "gdrdrv"}

// BuildDeviceRules returns the device rules for a task. See DeviceFiles for the arguments.
func BuildDeviceRules(granted, allowed []string) []DeviceRule {
	rules := slices.Clone(defaultDeviceRules)
	if len(granted) > 0 {
		rules = append(rules, deviceRulesForDrivers("/proc/devices", controlDriverNames)...)
	}
	for _, file := range DeviceFiles(granted, allowed) {
		if r, ok := DeviceRuleForFile(file); ok {
			rules = append(rules, r)
		}
	}
	return rules
}

// DeviceRuleForFile returns a read-write rule for a device file, or false if file is not a device.
func DeviceRuleForFile(file string) (DeviceRule, bool) {
	var st unix.Stat_t
	if unix.Stat(file, &st) != nil {
		return DeviceRule{}, false
	}
	r := DeviceRule{major: int64(unix.Major(st.Rdev)), minor: int64(unix.Minor(st.Rdev)), access: "rw"}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFCHR:
		r.kind = 'c'
	case unix.S_IFBLK:
		r.kind = 'b'
	default:
		return DeviceRule{}, false
	}
	return r, true
}

// deviceRulesForDrivers returns rules for all character devices of the named drivers. The table is
// a file in the format of /proc/devices.
func deviceRulesForDrivers(table string, names []string) (rules []DeviceRule) {
	f, err := os.Open(table)
	if err != nil {
		return nil
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	for lines.Scan() && !strings.HasPrefix(lines.Text(), "Block devices") {
		number, name, found := strings.Cut(strings.TrimSpace(lines.Text()), " ")
		major, err := strconv.ParseInt(number, 10, 32)
		if !found || err != nil {
			continue
		}
		for _, wanted := range names {
			if name == wanted {
				rules = append(rules, DeviceRule{'c', major, anyDeviceNumber, "rw"})
			}
		}
	}
	return rules
}

// AllowsDevice reports whether rules allow reading and writing the device file. Nil rules allow
// everything.
func AllowsDevice(rules []DeviceRule, file string) bool {
	if rules == nil {
		return true
	}
	own, ok := DeviceRuleForFile(file)
	return ok && slices.ContainsFunc(rules, func(r DeviceRule) bool {
		return r.kind == own.kind && (r.major == anyDeviceNumber || r.major == own.major) && (r.minor == anyDeviceNumber || r.minor == own.minor) &&
			strings.Contains(r.access, "r") && strings.Contains(r.access, "w")
	})
}

// CanLimitDevices reports whether the host has a mechanism for LimitDevices.
func (h Hierarchies) CanLimitDevices() bool {
	if h.Unified != "" {
		return CanFilterDevices()
	}
	return h.V1["devices"] != ""
}

// LimitDevices restricts the cgroup's processes to the devices in rules, using a BPF program on v2
// or the devices controller on v1. If the mechanism is unavailable, LimitDevices returns nil and
// leaves g.DeviceRules unset. File permissions still keep the tasks of an unprivileged agent from
// root-only devices.
func (g *Group) LimitDevices(rules []DeviceRule) error {
	if g.Dir != "" {
		dir := g.openV2Dir()
		if dir == nil {
			return nil
		}
		defer dir.Close()
		err := attachDeviceFilter(int(dir.Fd()), buildDeviceFilter(rules))
		if err == unix.EPERM || err == unix.ENOSYS {
			return nil
		}
		g.DeviceRules = rules
		return err
	}
	dir, ok := g.V1["devices"]
	if !ok {
		return nil
	}
	if err := writeControlFile(dir, "devices.deny", "a"); err != nil {
		return err
	}
	for _, r := range rules {
		if err := writeControlFile(dir, "devices.allow", r.String()); err != nil {
			return err
		}
	}
	g.DeviceRules = rules
	return nil
}
