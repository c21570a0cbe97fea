package taskenv

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

const (
	ephemeralPortsFile = "/proc/sys/net/ipv4/ip_local_port_range"
	reservedPortsFile  = "/proc/sys/net/ipv4/ip_local_reserved_ports"
)

// ReserveTaskPorts stops the kernel from using task ports as ephemeral ports. Otherwise, any
// outgoing connection can take a task's port before the task listens. Task ports are the ports from
// ledgerMin to ledgerMax, and the ports of SoloPortAllocator.
//
// It adds the task ports within the ephemeral range to net.ipv4.ip_local_reserved_ports, and returns
// the ranges that it added. It changes nothing if those ports are already reserved, or if the ranges
// do not overlap, as with the defaults.
//
// Holding each port with a bound socket would need no privileges, but a task could then bind the
// port only with SO_REUSEADDR.
func ReserveTaskPorts(ledgerMin, ledgerMax int) (added string, err error) {
	text, err := os.ReadFile(ephemeralPortsFile)
	if err != nil {
		return "", err
	}
	var low, high int
	if _, err := fmt.Sscan(string(text), &low, &high); err != nil {
		return "", fmt.Errorf("parse %s: %w", ephemeralPortsFile, err)
	}
	var overlaps [][2]int
	for _, r := range [][2]int{{ledgerMin, ledgerMax}, {minSoloPort, maxSoloPort}} {
		if first, last := max(r[0], low), min(r[1], high); first <= last {
			overlaps = append(overlaps, [2]int{first, last})
		}
	}
	if len(overlaps) == 0 {
		return "", nil
	}
	if text, err = os.ReadFile(reservedPortsFile); err != nil {
		return "", err
	}
	before := strings.TrimSpace(string(text))
	reserved := parsePortList(before)
	var missing []string
	for _, r := range overlaps {
		if slices.Contains(reserved[r[0]:r[1]+1], false) {
			missing = append(missing, fmt.Sprintf("%d-%d", r[0], r[1]))
		}
	}
	if added = strings.Join(missing, ","); added == "" {
		return "", nil
	}
	after, left := strings.TrimPrefix(before+","+added, ","), 0
	for _, isReserved := range parsePortList(after)[low : high+1] {
		if !isReserved {
			left++
		}
	}
	if 2*left < high-low+1 {
		return "", fmt.Errorf("reserving ports %s would leave fewer than half of the ephemeral ports %d-%d", added, low, high)
	}
	if err := os.WriteFile(reservedPortsFile, []byte(after), 0o644); err != nil {
		return "", fmt.Errorf("reserve ports %s: %w", added, err)
	}
	return added, nil
}

// parsePortList parses a list from the kernel, such as 80,8000-8080. The result is indexed by port.
func parsePortList(list string) []bool {
	listed := make([]bool, 1<<16)
	for item := range strings.SplitSeq(list, ",") {
		from, to, _ := strings.Cut(item, "-")
		first, _ := strconv.ParseUint(from, 10, 16)
		last, _ := strconv.ParseUint(to, 10, 16)
		for port := first; port <= max(first, last); port++ {
			listed[port] = true
		}
	}
	return listed
}
