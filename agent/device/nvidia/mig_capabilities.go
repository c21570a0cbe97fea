package nvidia

import (
	"fmt"
	"path"
	"slices"
	"sync/atomic"

	"llmos/agent/device"
)

// The slices of a GPU share the GPU's device file. The driver lets a process use a slice if the
// process can open two capability files: one for the GPU instance and one for the compute instance.

// migSlices holds the result of the latest probe. It is safe for concurrent use.
type migSlices struct{ devices atomic.Pointer[[]childDevice] }

func (m *migSlices) update(devices []childDevice) { m.devices.Store(&devices) }

// capabilityFiles returns the capability device files of the slice with the given UUID. It reads
// the minor numbers from the driver's files in /proc under root.
func (m *migSlices) capabilityFiles(root, uuid string) (files []string, err error) {
	var devices []childDevice
	if latest := m.devices.Load(); latest != nil {
		devices = *latest
	}
	i := slices.IndexFunc(devices, func(d childDevice) bool { return d.UUID == uuid && d.Instance != "" })
	if i < 0 {
		return nil, fmt.Errorf("NVML reports no instance IDs for MIG slice %s", uuid)
	}
	computeInstance := fmt.Sprintf("%s/gpu%d/mig/%s", capsProcDir, devices[i].Minor, devices[i].Instance)
	for _, dir := range []string{path.Dir(computeInstance), computeInstance} {
		minor := intOrDefault(readKeyValues(root, dir+"/access"), "DeviceFileMinor", -1)
		if minor < 0 {
			return nil, fmt.Errorf("cannot read the capability of MIG slice %s from /%s/access", uuid, dir)
		}
		files = append(files, fmt.Sprintf("/%s/nvidia-cap%d", capsDir, minor))
	}
	return files, nil
}

// MIGCapabilityFiles returns the capability device files of the MIG slice with the given UUID,
// according to the NVIDIA prober among probers.
func MIGCapabilityFiles(probers []device.Prober, uuid string) ([]string, error) {
	for _, p := range probers {
		if n, ok := p.(*nvmlProber); ok {
			return n.migSlices.capabilityFiles("/", uuid)
		}
	}
	return nil, nil
}
