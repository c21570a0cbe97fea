package nvidia

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

const (
	reasonDriverGone    = "the NVIDIA driver is no longer loaded; load it with modprobe nvidia, or reboot the host; llmos does not stop running tasks"
	reasonNoLibrary     = "the NVIDIA driver is loaded, but libnvidia-ml.so.1 was not found; install the libraries for driver %s (the agent checks again every 30s)"
	reasonNotListed     = "the GPU is on the PCI bus, but driver %s does not list it; check that the driver supports this GPU generation; for the cause, run: dmesg | grep NVRM"
	reasonDriverPending = "the NVIDIA driver was just loaded; the agent will query it within 30s"
)

// kernelDriver provides information about NVIDIA GPUs without using NVML.
type kernelDriver struct {
	readState func() DriverState
	prepare   func(context.Context) error // loads the kernel modules and creates device files
}

// ProbeOnce probes the GPUs once without setting up the driver, then stops the NVML child. It
// returns an error if the driver does not respond. A device's Reason holds the cause of a failure
// or a warning, such as disabled persistence mode. The self argument is the path of the llmos
// binary.
func ProbeOnce(ctx context.Context, self string) ([]*pb.Device, error) {
	n := newNVMLProber([]string{self, childCommand}, childEnv(), slog.New(slog.DiscardHandler))
	n.driver.readState = func() DriverState { return ReadDriverState("/") }
	defer n.stopChild()
	return n.Probe(ctx)
}

// HasUsableGPU reports whether this host has a healthy NVIDIA GPU. If NVML fails or ctx expires
// first, it checks the PCI bus instead. The self argument is the path of the llmos binary.
func HasUsableGPU(ctx context.Context, self string) bool {
	found, err := ProbeOnce(ctx, self)
	if err != nil {
		return len(ReadDriverState("/").UsableGPUs()) > 0
	}
	return slices.ContainsFunc(found, func(d *pb.Device) bool { return d.GetHealth() == pb.DeviceHealth_DEVICE_HEALTH_OK })
}

// expectedDevices returns the GPUs on the PCI bus. A GPU that the driver has already initialized,
// for example because a task uses it, has its real UUID as the ID.
func (k kernelDriver) expectedDevices() []*pb.Device {
	return pciGPUsToDevices(k.readState().UsableGPUs())
}

func pciGPUsToDevices(gpus []PCIGPU) []*pb.Device {
	var out []*pb.Device
	for i, g := range gpus {
		d := &pb.Device{Id: g.UUID, Kind: "gpu", Vendor: "nvidia", Model: normalizeModelName(g.Name, 0), Index: int32(i), NumaNode: device.Unknown, BusId: g.BusID}
		if d.Id == "" {
			d.Id = "nvidia-" + g.BusID
		}
		if g.Minor >= 0 {
			d.Path = fmt.Sprintf("/dev/nvidia%d", g.Minor)
		}
		out = append(out, d)
	}
	return out
}

// devicesWithoutDriver returns the GPUs on the PCI bus when NVML found no driver. Each GPU is
// marked failed with a reason that includes the fix.
func (k kernelDriver) devicesWithoutDriver() []*pb.Device {
	s := k.readState()
	reason := reasonDriverPending
	if problem := s.CheckReady(); problem != nil {
		reason = problem.Error()
	} else if s.Version != "" {
		reason = fmt.Sprintf(reasonNoLibrary, s.Version)
	}
	return markFailed(pciGPUsToDevices(s.UsableGPUs()), reason)
}

func markFailed(devices []*pb.Device, reason string) []*pb.Device {
	for _, d := range devices {
		d.Health, d.Reason = pb.DeviceHealth_DEVICE_HEALTH_FAILED, reason
	}
	return devices
}

// reconcileDevices checks NVML's device list against the kernel's state. It marks GPUs that CUDA
// cannot open as failed, and adds GPUs that NVML omits as failed.
func (k kernelDriver) reconcileDevices(devices []*pb.Device, version string) []*pb.Device {
	s := k.readState()
	for _, d := range devices {
		if reason := s.UnusableReason(d.Path); reason != "" && d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK {
			d.Health, d.Reason = pb.DeviceHealth_DEVICE_HEALTH_FAILED, reason
		}
	}
	left := slices.DeleteFunc(s.UsableGPUs(), func(g PCIGPU) bool {
		return slices.ContainsFunc(devices, func(d *pb.Device) bool {
			return d.BusId == g.BusID || d.Id == g.UUID || d.Parent != "" && d.Parent == g.UUID
		})
	})
	if slices.ContainsFunc(devices, func(d *pb.Device) bool { return d.BusId == "" }) {
		return devices // a device without a bus ID could be any of the remaining GPUs
	}
	for _, d := range markFailed(pciGPUsToDevices(left), fmt.Sprintf(reasonNotListed, version)) {
		d.Index += int32(len(devices))
		devices = append(devices, d)
	}
	return devices
}
