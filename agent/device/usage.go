package device

import (
	"context"
	"errors"
	"maps"
)

// MaxProcessUsages is the maximum number of processes in one Usage sample. Further processes are
// dropped, so usage is then underreported.
const MaxProcessUsages = 2048

// Usage is one sample of the device metrics and per-process device memory of a host.
type Usage struct {
	Processes []ProcessUsage
	Metrics   map[string]Metrics // keyed by device ID; a device without metrics has no entry
	// ProcessesUnknown is true if some of the used memory cannot be attributed to processes.
	ProcessesUnknown bool
}

// Unknown is the value of a metric that the driver does not report.
const Unknown = -1

// Metrics holds a device's current readings. An unavailable reading is Unknown (-1).
type Metrics struct {
	UtilizationPercent int32 // percentage of recent time that the device was busy
	UsedBytes          int64 // device memory used by all processes
	Celsius            int32
	Milliwatt          int64
	ECCCorrected       int64 // corrected memory errors since the driver was loaded
	ECCUncorrected     int64
}

// UnknownMetrics has every field set to Unknown.
var UnknownMetrics = Metrics{UtilizationPercent: Unknown, UsedBytes: Unknown, Celsius: Unknown, Milliwatt: Unknown, ECCCorrected: Unknown, ECCUncorrected: Unknown}

// ProcessUsage is the memory that one process uses on one device. A sample contains each process
// and device pair at most once.
type ProcessUsage struct {
	DeviceID    string
	PID         int // PID in this process's PID namespace
	MemoryBytes int64
}

// usageSource is a Prober that also reports device usage.
type usageSource interface {
	Prober
	// Usage takes one sample. An error means that usage is unknown, not that the devices are idle.
	// Usage may be called concurrently with Probe.
	Usage(ctx context.Context) (Usage, error)
}

// CollectUsage merges the samples of all probers that report usage. If any prober fails, it returns
// the errors and no partial result.
func CollectUsage(ctx context.Context, probers []Prober) (Usage, error) {
	all := Usage{Metrics: map[string]Metrics{}}
	var errs []error
	for _, p := range probers {
		m, ok := p.(usageSource)
		if !ok {
			continue
		}
		u, err := m.Usage(ctx)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		all.Processes = append(all.Processes, u.Processes...)
		all.ProcessesUnknown = all.ProcessesUnknown || u.ProcessesUnknown
		maps.Copy(all.Metrics, u.Metrics)
	}
	if len(errs) > 0 {
		return Usage{}, errors.Join(errs...)
	}
	return all, nil
}
