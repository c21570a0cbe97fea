package device

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

const (
	maxSimProcessMiB = maxSimMemoryGiB << 10 // maximum device memory of one simulated process
	maxPIDFileBytes  = 32                    // maximum bytes parsed from a PID file
	percentUnset     = -1
)

// simProcessUsage attributes memory of a simulated device to a real process. The process is
// identified by a PID or a PID file.
type simProcessUsage struct {
	Device   string `yaml:"device"`
	PID      int    `yaml:"pid"`
	PIDFile  string `yaml:"pid_file"`
	MemoryMB int64  `yaml:"memory_mb"`
}

// validateSimUsage checks that every usage entry is well-formed and refers to a configured device.
func validateSimUsage(uses []simProcessUsage, devices []*pb.Device) error {
	if len(uses) > MaxProcessUsages {
		return simConfigError("uses has %d entries; the limit is %d", len(uses), MaxProcessUsages).At("uses", 0)
	}
	known := map[string]bool{}
	for _, d := range devices {
		known[d.Id] = true
	}
	for i, u := range uses {
		field := fmt.Sprintf("uses[%d]", i)
		switch {
		case !known[u.Device]:
			return simConfigError("no device has the ID %.60q", u.Device).At(field+".device", 0)
		case (u.PID > 0) == (u.PIDFile != "") || u.PID < 0 || u.PID > math.MaxInt32:
			return simConfigError("each entry of uses must set either a valid pid or pid_file, but not both").At(field+".pid", 0)
		case u.PIDFile != "" && !filepath.IsAbs(u.PIDFile):
			return simConfigError("%.60q is not an absolute path", u.PIDFile).At(field+".pid_file", 0)
		case u.MemoryMB < 0 || u.MemoryMB > maxSimProcessMiB:
			return simConfigError("invalid memory size %d MiB: must be from 0 to %d", u.MemoryMB, maxSimProcessMiB).At(field+".memory_mb", 0)
		}
	}
	return nil
}

// Usage returns the device usage in the current description.
func (s *simulatedProber) Usage(ctx context.Context) (Usage, error) {
	if s.path == "" {
		return Usage{}, nil
	}
	sc, err := s.loadConfig(ctx)
	if err != nil {
		return Usage{}, err
	}
	if sc.Error != "" {
		return Usage{}, errors.New(sc.Error)
	}
	return s.usageFromConfig(sc)
}

func (s *simulatedProber) usageFromConfig(sc simConfig) (Usage, error) {
	use := Usage{Metrics: map[string]Metrics{}}
	devices, err := s.expandGroups(sc.Devices)
	if err != nil {
		return Usage{}, err
	}
	busy := utilizationByDevice(sc.Devices)
	for i, d := range devices {
		if i < len(busy) && busy[i] != percentUnset {
			metrics := UnknownMetrics
			metrics.UtilizationPercent = busy[i]
			use.Metrics[d.Id] = metrics
		}
	}
	for _, u := range sc.Uses {
		pid := u.PID
		if u.PIDFile != "" {
			if pid, err = readPIDFile(u.PIDFile); err != nil {
				return Usage{}, err
			}
		}
		if pid > 0 {
			use.Processes = append(use.Processes, ProcessUsage{DeviceID: u.Device, PID: pid, MemoryBytes: u.MemoryMB << 20})
		}
	}
	return use, nil
}

// utilizationByDevice returns each device's utilization in device order, or percentUnset for a
// device with no configured value.
func utilizationByDevice(groups []simDeviceGroup) []int32 {
	var out []int32
	for _, g := range groups {
		count, percent := 1, int32(percentUnset)
		if g.Count != nil {
			count = *g.Count
		}
		if g.Percent != nil {
			percent = *g.Percent
		}
		for range count {
			out = append(out, percent)
		}
	}
	return out
}

// readPIDFile returns the PID in a file, or 0 if the file is missing or empty.
func readPIDFile(path string) (int, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && len(text) == 0 {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("cannot read the PID file: %w", err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text[:min(len(text), maxPIDFileBytes)])))
	if err != nil || pid < 1 || pid > math.MaxInt32 {
		return 0, fmt.Errorf("%s does not contain a valid PID", path)
	}
	return pid, nil
}
