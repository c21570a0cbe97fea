package nvidia

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math"

	"llmos/agent/device"
	"llmos/agent/device/xid"
	pb "llmos/proto/llmos/v1"
)

// The agent and the NVML child exchange frames. A frame is a 4-byte big-endian length followed by
// that many bytes of JSON. The child sends one response per request, in order.

// maxPCIePathBytes limits the length of a device's PCIe path. Each bridge takes 13 bytes.
const maxPCIePathBytes = 256

// maxFrameBytes is the maximum frame size. It fits device.MaxDevices devices of under 1 KiB each,
// or device.MaxProcessUsages processes of under 200 bytes each.
const maxFrameBytes = 512 << 10

// childRequest is a request to the NVML child. By default it lists the devices. Usage requests
// per-process memory and device metrics. Events requests the XID errors since the last Events
// request. Partition requests a MIG reconfiguration.
type childRequest struct {
	ID        uint64            `json:"id"`
	Usage     bool              `json:"use,omitempty"`
	Events    bool              `json:"events,omitempty"`
	Partition *partitionRequest `json:"divide,omitempty"`
}

// partitionRequest is a request to replace a GPU's MIG slices.
type partitionRequest struct {
	UUID     string   `json:"uuid"`
	Profiles []string `json:"profiles,omitempty"` // empty disables MIG
}

// childResponse is a response from the NVML child. It contains NoDriver, Unusable, Error or the
// requested data.
type childResponse struct {
	ID       uint64 `json:"id"`
	NoDriver bool   `json:"absent,omitempty"` // no driver is installed or loaded; not an error
	// Why all GPUs are unusable until an operator intervenes.
	Unusable string `json:"verdict,omitempty"`
	// The NVML library file was replaced after the child loaded it.
	LibraryReplaced bool                `json:"replaced,omitempty"`
	Error           string              `json:"error,omitempty"`
	Driver          string              `json:"driver,omitempty"` // driver version
	Devices         []childDevice       `json:"devices,omitempty"`
	MemoryNodes     []int               `json:"memory_nodes,omitempty"` // NUMA nodes that consist of GPU memory
	Processes       []childProcessUsage `json:"uses,omitempty"`
	Metrics         []childMetrics      `json:"figures,omitempty"`
	Events          []childEvent        `json:"events,omitempty"`
}

// childEvent is an XID error that the driver reported.
type childEvent struct {
	UUID     string       `json:"uuid"` // affected GPU or MIG slice; empty if unknown
	XID      uint32       `json:"xid"`
	AtMS     int64        `json:"at_ms"`
	Recovery xid.Recovery `json:"recovery,omitempty"`
}

// childProcessUsage is the memory that one process uses on one device.
type childProcessUsage struct {
	UUID  string `json:"uuid"`
	PID   uint32 `json:"pid"`
	Bytes int64  `json:"bytes"`
}

// childMetrics holds a device's current readings. An unavailable reading is -1.
type childMetrics struct {
	UUID           string `json:"uuid"`
	Percent        int32  `json:"percent"` // utilization during the driver's last sample period
	UsedBytes      int64  `json:"used_bytes"`
	Celsius        int32  `json:"celsius"`
	Milliwatt      int64  `json:"milliwatt"`
	ECCCorrected   int64  `json:"ecc_corrected"`
	ECCUncorrected int64  `json:"ecc_uncorrected"`
}

// placeholderIDPrefix, followed by the GPU index, forms the ID of a GPU whose UUID could never be
// read.
const placeholderIDPrefix = "nvidia-index-"

// childDevice is a GPU or MIG slice as reported by the NVML child.
type childDevice struct {
	UUID        string `json:"uuid"`
	Name        string `json:"name"` // GPU name from NVML
	MemoryBytes int64  `json:"memory_bytes"`
	Index       int32  `json:"index"` // NVML index of the GPU
	Minor       int32  `json:"minor"` // minor number, as in /dev/nvidia<minor>; -1 if unknown
	BusID       string `json:"bus_id,omitempty"`
	PCIePath    string `json:"pcie_path,omitempty"` // PCI bridges from the root complex to the GPU
	NVLinks     int32  `json:"nvlinks,omitempty"`   // number of active NVLinks
	NUMANode    int32  `json:"numa_node"`           // -1 if unknown
	// Name shared by NVLink-connected GPUs; empty if unknown.
	Island  string `json:"island,omitempty"`
	Profile string `json:"profile,omitempty"` // MIG profile; empty for a whole GPU
	Parent  string `json:"parent,omitempty"`  // UUID of a MIG slice's parent GPU
	// GPU instance and compute instance of a MIG slice, as in "gi1/ci0"; empty if unknown.
	Instance string `json:"instance,omitempty"`
	// Memory of a MIG slice's parent GPU; 0 if unknown.
	ParentMemoryBytes int64  `json:"whole_bytes,omitempty"`
	Failed            string `json:"failed,omitempty"`         // why the device is unusable; empty if usable
	Warning           string `json:"remark,omitempty"`         // operator warning about a usable device
	UnifiedMemory     bool   `json:"unified_memory,omitempty"` // the GPU uses the host's memory
	NVLinkDomain      string `json:"nvlink_domain,omitempty"`  // multi-node NVLink domain; empty if none
}

func writeFrame(w io.Writer, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("cannot encode the NVML helper message: %w", err)
	}
	if len(body) > maxFrameBytes {
		return fmt.Errorf("the NVML helper message is %d bytes long; the limit is %d", len(body), maxFrameBytes)
	}
	frame := binary.BigEndian.AppendUint32(make([]byte, 0, 4+len(body)), uint32(len(body)))
	_, err = w.Write(append(frame, body...))
	return err
}

// readFrame reads one frame into v. It returns io.EOF if the peer closed the stream between frames.
func readFrame(r io.Reader, v any) error {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 || n > maxFrameBytes {
		return fmt.Errorf("invalid NVML helper message length %d: must be from 1 to %d bytes", n, maxFrameBytes)
	}
	// Grow the buffer while reading, so that a false length does not cause a large allocation.
	body, err := io.ReadAll(io.LimitReader(r, int64(n)))
	if err != nil {
		return err
	}
	if len(body) < int(n) {
		return io.ErrUnexpectedEOF
	}
	if err := json.Unmarshal(body, v); err != nil {
		return fmt.Errorf("cannot decode the NVML helper message: %w", err)
	}
	return nil
}

// validate returns an error if the response is malformed or does not match the request ID.
func (r childResponse) validate(id uint64) error {
	if r.ID != id {
		return fmt.Errorf("the response is for request %d, expected request %d", r.ID, id)
	}
	if len(r.Devices) > device.MaxDevices {
		return fmt.Errorf("the response lists %d devices; the limit is %d", len(r.Devices), device.MaxDevices)
	}
	seen := map[string]bool{}
	for _, d := range r.Devices {
		if d.UUID == "" || d.longestFieldLen() > device.MaxIDBytes || len(d.PCIePath) > maxPCIePathBytes || d.MemoryBytes < 0 || d.ParentMemoryBytes < 0 || d.NVLinks < 0 {
			return fmt.Errorf("the record of device %d is malformed (UUID %.40q)", d.Index, d.UUID)
		}
		if seen[d.UUID] {
			return fmt.Errorf("device %s is listed twice", d.UUID)
		}
		seen[d.UUID] = true
	}
	return r.validateUsage()
}

// longestFieldLen returns the length in bytes of the device's longest name or ID field.
func (d childDevice) longestFieldLen() int {
	return max(len(d.UUID), len(d.Name), len(d.BusID), len(d.Island), len(d.Profile), len(d.Parent), len(d.NVLinkDomain))
}

func (r childResponse) validateUsage() error {
	if len(r.Processes) > device.MaxProcessUsages || len(r.Metrics) > device.MaxDevices || len(r.Events) > device.MaxEvents {
		return fmt.Errorf("the response lists %d processes, %d device metrics and %d events; the limits are %d, %d and %d", len(r.Processes), len(r.Metrics), len(r.Events),
			device.MaxProcessUsages, device.MaxDevices, device.MaxEvents)
	}
	type holder struct {
		uuid string
		pid  uint32
	}
	seen := map[holder]bool{}
	for _, u := range r.Processes {
		h := holder{u.UUID, u.PID}
		if u.UUID == "" || len(u.UUID) > device.MaxIDBytes || u.PID == 0 || u.PID > math.MaxInt32 || u.Bytes < 0 || seen[h] {
			return fmt.Errorf("the usage record of device %.40q for process %d is malformed or duplicated", u.UUID, u.PID)
		}
		seen[h] = true
	}
	for _, f := range r.Metrics {
		if f.UUID == "" || len(f.UUID) > device.MaxIDBytes || f.Percent < device.Unknown || f.Percent > 100 {
			return fmt.Errorf("device %.40q reports an invalid utilization of %d%%", f.UUID, f.Percent)
		}
		if min(f.UsedBytes, int64(f.Celsius), f.Milliwatt, f.ECCCorrected, f.ECCUncorrected) < device.Unknown {
			return fmt.Errorf("device %.40q reports a negative metric", f.UUID)
		}
	}
	for _, e := range r.Events {
		if len(e.UUID) > device.MaxIDBytes || e.AtMS < 0 {
			return fmt.Errorf("an event of device %.40q is malformed", e.UUID)
		}
	}
	return nil
}

// toUsage converts the response to a device.Usage.
func (r childResponse) toUsage() device.Usage {
	u := device.Usage{Metrics: make(map[string]device.Metrics, len(r.Metrics))}
	for _, p := range r.Processes {
		u.Processes = append(u.Processes, device.ProcessUsage{DeviceID: p.UUID, PID: int(p.PID), MemoryBytes: p.Bytes})
	}
	for _, f := range r.Metrics {
		u.Metrics[f.UUID] = device.Metrics{UtilizationPercent: f.Percent, UsedBytes: f.UsedBytes, Celsius: f.Celsius, Milliwatt: f.Milliwatt,
			ECCCorrected: f.ECCCorrected, ECCUncorrected: f.ECCUncorrected}
	}
	return u
}

// toDevices converts the response to inventory devices.
func (r childResponse) toDevices() []*pb.Device {
	out := make([]*pb.Device, 0, len(r.Devices))
	for _, d := range r.Devices {
		health := pb.DeviceHealth_DEVICE_HEALTH_OK
		if d.Failed != "" {
			health = pb.DeviceHealth_DEVICE_HEALTH_FAILED
		}
		whole := d.MemoryBytes
		if d.Parent != "" {
			whole = d.ParentMemoryBytes
		}
		path := ""
		if d.Minor >= 0 {
			path = fmt.Sprintf("/dev/nvidia%d", d.Minor)
		}
		out = append(out, &pb.Device{Id: d.UUID, Kind: "gpu", Vendor: "nvidia", Model: normalizeModelName(d.Name, whole),
			MemoryBytes: d.MemoryBytes, Health: health, Reason: cmp.Or(d.Failed, d.Warning), Index: d.Index, NumaNode: d.NUMANode, BusId: d.BusID,
			Path: path, Island: d.Island, MigProfile: d.Profile, Parent: d.Parent, PciePath: d.PCIePath, Nvlinks: d.NVLinks,
			UnifiedMemory: d.UnifiedMemory, NvlinkDomain: d.NVLinkDomain})
	}
	return out
}
