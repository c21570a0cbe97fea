package device

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const maxInterfaces = 64 // maximum network interfaces reported per host

// NetInterface is a physical network interface, or a virtual interface on a host that has no
// physical interfaces.
type NetInterface struct {
	Name      string
	SpeedMbit int64  // link speed in Mbit/s; 0 if unknown or the link is down
	NUMANode  int32  // -1 if unknown
	BusID     string // PCI address; empty for non-PCI interfaces
}

// InterfaceRate is a network interface's throughput between two samples.
type InterfaceRate struct {
	Name                            string
	ReceiveBytesPerS, SendBytesPerS int64
}

// probeInterfaces returns the network interfaces in the sysfs tree under root, sorted by name. For
// InfiniBand it uses the port rate, which the network interface does not report.
func probeInterfaces(root string) []NetInterface {
	names, err := os.ReadDir(filepath.Join(root, "sys/class/net"))
	if err != nil {
		return nil
	}
	var physical, virtual []NetInterface
	for _, entry := range names {
		dir := filepath.Join(root, "sys/class/net", entry.Name())
		if flags, ok := readHexFile(filepath.Join(dir, "flags")); !ok || flags&8 != 0 { // IFF_LOOPBACK
			continue
		}
		i := NetInterface{Name: entry.Name(), NUMANode: Unknown}
		if speed, ok := readIntFile(filepath.Join(dir, "speed")); ok && speed > 0 {
			i.SpeedMbit = speed
		}
		if _, err := os.Stat(filepath.Join(dir, "device")); err != nil {
			virtual = append(virtual, i)
			continue
		}
		if node, ok := readIntFile(filepath.Join(dir, "device/numa_node")); ok {
			i.NUMANode = int32(node)
		}
		i.BusID = pciAddress(filepath.Join(dir, "device"))
		if rate := infinibandRateMbit(filepath.Join(dir, "device/infiniband")); rate > 0 {
			i.SpeedMbit = rate
		}
		physical = append(physical, i)
	}
	if len(physical) == 0 {
		physical = virtual // a container has only virtual interfaces
	}
	return physical[:min(len(physical), maxInterfaces)]
}

// infinibandRateMbit returns the rate of the fastest port in Mbit/s, or 0 if there are no ports. It
// parses text such as "400 Gb/sec (4X NDR)".
func infinibandRateMbit(dir string) (best int64) {
	files, err := filepath.Glob(filepath.Join(dir, "*/ports/*/rate"))
	if err != nil {
		return 0
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		number, rest, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
		gbit, err := strconv.ParseFloat(number, 64)
		if err == nil && strings.HasPrefix(rest, "Gb/sec") && gbit > 0 && gbit < 1e6 {
			best = max(best, int64(gbit*1000))
		}
	}
	return best
}

// pciAddress returns the PCI address that a sysfs device symlink points to, or "" if the target is
// not a PCI device.
func pciAddress(link string) string {
	path, err := filepath.EvalSymlinks(link)
	if err != nil || strings.Count(filepath.Base(path), ":") != 2 {
		return ""
	}
	return filepath.Base(path)
}

func readHexFile(path string) (uint64, bool) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, false
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(strings.TrimSpace(string(text)), "0x"), 16, 64)
	return n, err == nil
}

// NetRateMeter measures the throughput of network interfaces. The zero value is ready to use.
type NetRateMeter struct {
	root string // file system root; empty means /
	at   time.Time
	last map[string][2]int64 // bytes received and sent since boot, by interface name
}

// Rates returns each interface's throughput since the previous call, sorted by name. The first call
// returns no rates.
func (m *NetRateMeter) Rates(interfaces []NetInterface, now time.Time) (rates []InterfaceRate) {
	elapsed := now.Sub(m.at).Seconds()
	next := make(map[string][2]int64, len(interfaces))
	for _, i := range interfaces {
		dir := filepath.Join("/", m.root, "sys/class/net", filepath.Base(i.Name), "statistics")
		in, ok1 := readIntFile(filepath.Join(dir, "rx_bytes"))
		out, ok2 := readIntFile(filepath.Join(dir, "tx_bytes"))
		if !ok1 || !ok2 {
			continue
		}
		next[i.Name] = [2]int64{in, out}
		if before, known := m.last[i.Name]; known && elapsed > 0 && in >= before[0] && out >= before[1] {
			rates = append(rates, InterfaceRate{Name: i.Name, ReceiveBytesPerS: int64(float64(in-before[0]) / elapsed), SendBytesPerS: int64(float64(out-before[1]) / elapsed)})
		}
	}
	m.at, m.last = now, next
	slices.SortFunc(rates, func(a, b InterfaceRate) int { return strings.Compare(a.Name, b.Name) })
	return rates
}
