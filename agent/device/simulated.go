package device

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
	"llmos/proto/util/textfile"
	"llmos/proto/util/textfile/open"
)

const (
	maxSimConfigBytes = 256 << 10 // maximum size of the YAML config file
	maxSimMemoryGiB   = 4096      // maximum memory of one simulated device
)

const simSpecHint = "use COUNTxMODEL-SIZEGB, such as 4xH100-80GB or 2xA100-40GB,1xL4-24GB, or the path of a YAML file"

var (
	groupPattern        = lazyregexp.New(`^([0-9]{1,4})x([A-Za-z0-9][A-Za-z0-9.-]*)$`)
	memorySuffixPattern = lazyregexp.New(`-([0-9]{1,5})GB$`)
	migMemoryPattern    = lazyregexp.New(`^(?i:[1-9]g\.([0-9]{1,3})gb(?:\+[a-z.]{1,8})?)$`)
)

// simulatedProber reports simulated devices from a description, for tests, demos and fault
// injection. Tasks that need real devices should not be scheduled on such a node.
type simulatedProber struct {
	nodeID string
	path   string           // YAML file that is reread on every probe; empty for an inline description
	fixed  []simDeviceGroup // device groups used when path is empty

	mu           sync.Mutex
	partitions   map[string][]string // MIG profiles set by PartitionMIG, by device ID
	reportedXIDs int                 // number of configured XID errors that Events has already returned
}

// simConfig is the YAML description of simulated devices. Each entry of Devices describes a group
// of identical devices.
type simConfig struct {
	Error     string              `yaml:"error"` // if set, probes fail with this message
	Devices   []simDeviceGroup    `yaml:"devices"`
	Uses      []simProcessUsage   `yaml:"uses"`
	XIDs      []simXID            `yaml:"xids"`
	SelfTests []SimulatedSelfTest `yaml:"tests"`
}

type simDeviceGroup struct {
	Model    string `yaml:"model"`
	Count    *int   `yaml:"count"`
	MemoryGB int    `yaml:"memory_gb"`
	ID       string `yaml:"id"`
	Health   string `yaml:"health"`
	Reason   string `yaml:"reason"`
	NUMANode *int32 `yaml:"numa_node"`
	BusID    string `yaml:"bus_id"`
	Island   string `yaml:"island"`
	MIG      string `yaml:"mig"`
	Parent   string `yaml:"parent"`
	Percent  *int32 `yaml:"percent"`
}

var healthByName = map[string]pb.DeviceHealth{
	"": pb.DeviceHealth_DEVICE_HEALTH_OK, "ok": pb.DeviceHealth_DEVICE_HEALTH_OK,
	"stale": pb.DeviceHealth_DEVICE_HEALTH_STALE, "failed": pb.DeviceHealth_DEVICE_HEALTH_FAILED,
	"gone": pb.DeviceHealth_DEVICE_HEALTH_GONE,
}

// NewSimulatedProber returns a prober for simulated devices. The spec is either a list of groups,
// such as "4xH100-80GB" or "2xA100-40GB,1xL4-24GB", or the path of a YAML file. The file is reread
// on every probe, so a test can fail, repair, add and remove devices while the agent runs:
//
//	devices:
//	 - {model: H100-80GB, count: 3}
//	 - {model: L4-24GB, id: old-card, health: failed, reason: "XID 79: fallen off the bus", numa_node: 1}
//	 - {model: H100-80GB, count: 2, island: left, percent: 90} # NVLink island and utilization
//	 - {model: A100-80GB, count: 7, mig: 1g.10gb, parent: gpu-9} # MIG slices of gpu-9
//	uses: # processes that use device memory; ignored while the pid_file is missing
//	 - {device: old-card, pid_file: /tmp/greedy.pid, memory_mb: 12000}
//	xids: # append-only list of errors; each error is reported once
//	 - {device: old-card, xid: 79}
//	tests: # self-test results; unlisted devices pass at 1,000 GFLOP/s
//	 - {device: old-card, wrong: "it computes 2 x 2 = 5", gflops: 300}
//	error: "" # if set, probes and usage queries fail with this message
//
// A device's memory in GiB comes from memory_gb, the MIG profile or the model's suffix, in that
// order. The default ID is built from nodeID and the device's index. A returned error wraps a
// *fault.Error.
func NewSimulatedProber(spec, nodeID string) (Prober, error) {
	s := &simulatedProber{nodeID: nodeID}
	spec = strings.TrimSpace(spec)
	if strings.ContainsAny(spec, "/\\") || strings.HasSuffix(spec, ".yaml") || strings.HasSuffix(spec, ".yml") {
		s.path = spec
		// The file is small, so no timeout is needed.
		if _, err := s.loadConfig(context.Background()); err != nil {
			return nil, err
		}
		return s, nil
	}
	groups, err := parseDeviceGroups(spec)
	if err != nil {
		return nil, err
	}
	s.fixed = groups
	if _, err := s.expandGroups(groups); err != nil {
		return nil, err
	}
	return s, nil
}

// Name returns "scripted".
func (s *simulatedProber) Name() string { return "scripted" }

// Probe returns the devices in the current description.
func (s *simulatedProber) Probe(ctx context.Context) ([]*pb.Device, error) {
	groups := s.fixed
	if s.path != "" {
		sc, err := s.loadConfig(ctx)
		if err != nil {
			return nil, err
		}
		if sc.Error != "" {
			return nil, fmt.Errorf("%s", sc.Error)
		}
		groups = sc.Devices
	}
	devices, err := s.expandGroups(groups)
	return s.applyPartitions(devices), err
}

func simConfigError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).Hint("%s", simSpecHint)
}

func parseDeviceGroups(spec string) ([]simDeviceGroup, error) {
	if spec == "" {
		return nil, simConfigError("the list of simulated devices is empty").At("devices", 0)
	}
	var groups []simDeviceGroup
	for part := range strings.SplitSeq(spec, ",") {
		m := groupPattern().FindStringSubmatch(strings.TrimSpace(part))
		if m == nil {
			return nil, simConfigError("invalid simulated device specification %q", part).At("devices", 0)
		}
		count, err := strconv.Atoi(m[1])
		if err != nil {
			return nil, simConfigError("the simulated device specification %q does not start with a count", part).At("devices", 0)
		}
		groups = append(groups, simDeviceGroup{Model: m[2], Count: &count})
	}
	return groups, nil
}

func (s *simulatedProber) loadConfig(ctx context.Context) (simConfig, error) {
	text, err := open.ReadFile(ctx, s.path, maxSimConfigBytes)
	if err == nil {
		text, err = textfile.NormalizeYAML(text)
	}
	var faultErr *fault.Error
	switch {
	case errors.As(err, &faultErr):
		return simConfig{}, simConfigError("invalid simulated devices file %s: %s", s.path, faultErr.Fault.Message).At("devices", int(faultErr.Fault.Line))
	case err != nil:
		return simConfig{}, simConfigError("cannot read the simulated devices file: %w", err).At("devices", 0)
	}
	var sc simConfig
	if line, problem := textfile.UnmarshalYAML(text, &sc); problem != "" {
		return simConfig{}, simConfigError("invalid simulated devices file %s: %s", s.path, problem).At("devices", line)
	}
	devices, err := s.expandGroups(sc.Devices)
	if err == nil {
		err = validateSimUsage(sc.Uses, devices)
	}
	if err == nil {
		err = validateSimXIDs(sc.XIDs, devices)
	}
	if err != nil {
		return simConfig{}, fmt.Errorf("invalid simulated devices file %s: %w", s.path, err)
	}
	return sc, nil
}

func (s *simulatedProber) expandGroups(groups []simDeviceGroup) ([]*pb.Device, error) {
	var devices []*pb.Device
	seen := map[string]bool{}
	for i, g := range groups {
		field := fmt.Sprintf("devices[%d]", i)
		memory, health, count, err := g.validate(field)
		if err != nil {
			return nil, err
		}
		for range count {
			index := len(devices)
			if index == MaxDevices {
				return nil, simConfigError("too many devices: a node can have at most %d", MaxDevices).At(field+".count", 0)
			}
			d := &pb.Device{Id: g.ID, Kind: "gpu", Vendor: "scripted", Model: g.Model, MemoryBytes: memory,
				Health: health, Reason: g.Reason, Index: int32(index), NumaNode: -1, BusId: g.BusID,
				Island: g.Island, MigProfile: strings.ToLower(g.MIG), Parent: g.Parent}
			if d.Id == "" {
				d.Id = fmt.Sprintf("%s-g%d", s.nodeID, index)
			}
			if g.NUMANode != nil {
				d.NumaNode = *g.NUMANode
			}
			if seen[d.Id] {
				return nil, simConfigError("device ID %q is used twice", d.Id).At(field+".id", 0)
			}
			seen[d.Id] = true
			devices = append(devices, d)
		}
	}
	return devices, nil
}

// validate checks the group and returns the memory per device in bytes, the health and the device
// count.
func (g simDeviceGroup) validate(field string) (memory int64, health pb.DeviceHealth, count int, err error) {
	count = 1
	if g.Count != nil {
		count = *g.Count
	}
	switch {
	case count < 1 || count > MaxDevices:
		return 0, 0, 0, simConfigError("invalid count %d for model %q: must be from 1 to %d", count, g.Model, MaxDevices).At(field+".count", 0)
	case g.ID != "" && count != 1:
		return 0, 0, 0, simConfigError("id can be set only for a single device, but count is %d", count).At(field+".id", 0)
	case g.Model == "" || max(len(g.Model), len(g.ID), len(g.BusID), len(g.Island), len(g.Parent)) > MaxIDBytes:
		return 0, 0, 0, simConfigError("invalid device with model %q: the model is required, and the model and each ID must be at most %d bytes long", g.Model, MaxIDBytes).At(field+".model", 0)
	case g.MIG != "" && migMemoryPattern().FindString(g.MIG) == "":
		return 0, 0, 0, simConfigError("%.40q is not a MIG profile such as 1g.10gb", g.MIG).At(field+".mig", 0)
	case g.Percent != nil && (*g.Percent < 0 || *g.Percent > 100):
		return 0, 0, 0, simConfigError("invalid utilization %d%%: must be from 0 to 100", *g.Percent).At(field+".percent", 0)
	}
	size, err := g.memoryGiB(field)
	if err != nil {
		return 0, 0, 0, err
	}
	if size < 1 || size > maxSimMemoryGiB {
		return 0, 0, 0, simConfigError("invalid memory size %d GiB: must be from 1 to %d", size, maxSimMemoryGiB).At(field+".memory_gb", 0)
	}
	health, ok := healthByName[strings.ToLower(g.Health)]
	if !ok {
		return 0, 0, 0, simConfigError("invalid health %q: must be ok, stale, failed or gone", g.Health).At(field+".health", 0)
	}
	return int64(size) << 30, health, count, nil
}

// memoryGiB returns the memory per device in GiB. It uses memory_gb, the MIG profile or the model's
// suffix, in that order.
func (g simDeviceGroup) memoryGiB(field string) (int, error) {
	if g.MemoryGB != 0 {
		return g.MemoryGB, nil
	}
	m := migMemoryPattern().FindStringSubmatch(g.MIG)
	if m == nil {
		m = memorySuffixPattern().FindStringSubmatch(g.Model)
	}
	if m == nil {
		return 0, simConfigError("model %q does not end with a memory size, such as -80GB", g.Model).At(field+".model", 0)
	}
	size, err := strconv.Atoi(m[1])
	if err != nil {
		return 0, simConfigError("model %q does not end with a memory size, such as -80GB", g.Model).At(field+".model", 0)
	}
	return size, nil
}
