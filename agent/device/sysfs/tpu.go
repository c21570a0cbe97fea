package sysfs

import (
	"context"
	"os"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

const (
	googleVendor = 0x1ae0
	tpuV2        = 0x004e // PCI subsystem ID of TPU v2, which shares its device ID with v3
)

// tpuModels maps PCI device IDs to TPU versions and memory in GiB. The values follow Google's tools
// (jax: hardware_utils.py; cloud-accelerator-diagnostics: tpu_info).
var tpuModels = map[int64]struct {
	name string
	gib  int64
}{
	0x0027: {"v3", 32}, 0x005e: {"v4", 32}, 0x0062: {"v5p", 95}, 0x0063: {"v5e", 16}, 0x006f: {"v6e", 32}, 0x0076: {"v7x", 192},
}

// TPUProber discovers Google TPU chips on the PCI bus. A chip's path is /dev/accel<n> with the
// older driver, or /dev/vfio/<group>.
type TPUProber struct{ fs rootFS }

// NewTPUProber returns a prober that reads the file tree under root, which is "/" except in tests.
func NewTPUProber(root string) *TPUProber { return &TPUProber{rootFS(root)} }

// Name returns "tpu".
func (p *TPUProber) Name() string { return "tpu" }

// Probe returns the TPU chips. A chip without a device file is marked failed.
func (p *TPUProber) Probe(context.Context) ([]*pb.Device, error) {
	addresses := p.fs.listDir(pciDevices)
	slices.Sort(addresses)
	var out []*pb.Device
	for _, pci := range addresses {
		vendor, _ := p.fs.readInt(pciDevices, pci, "vendor")
		id, _ := p.fs.readInt(pciDevices, pci, "device")
		model, known := tpuModels[id]
		if vendor != googleVendor || !known || len(out) == maxDevices {
			continue
		}
		if subsystem, ok := p.fs.readInt(pciDevices, pci, "subsystem_device"); ok && id == 0x0027 && subsystem == tpuV2 {
			model.name, model.gib = "v2", 16
		}
		d := &pb.Device{Id: "tpu-" + pci, Kind: "tpu", Vendor: "google", Model: withMemorySuffix("TPU-"+model.name, model.gib<<30), MemoryBytes: model.gib << 30,
			Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(len(out)), BusId: pci, NumaNode: p.fs.numaNode(pci), PciePath: p.fs.pciePath(pci),
			Path: p.deviceFile(pci)}
		if d.Path == "" {
			d.Health, d.Reason = pb.DeviceHealth_DEVICE_HEALTH_FAILED, "no driver exposes the TPU: it has no device file in /dev/accel* or /dev/vfio/*"
		}
		out = append(out, d)
	}
	return out, nil
}

// deviceFile returns the path of the chip's device file, or "" if there is none.
func (p *TPUProber) deviceFile(pci string) string {
	for _, name := range p.fs.listDir(pciDevices, pci, "accel") {
		if _, err := os.Stat(p.fs.path("dev", name)); err == nil && strings.HasPrefix(name, "accel") {
			return "/dev/" + name
		}
	}
	group := p.fs.linkTargetName(pciDevices, pci, "iommu_group")
	if group == "" {
		return ""
	}
	// Hosts without an IOMMU use the noiommu- prefix (Linux: drivers/vfio/group.c).
	for _, name := range []string{group, "noiommu-" + group} {
		if _, err := os.Stat(p.fs.path("dev/vfio", name)); err == nil {
			return "/dev/vfio/" + name
		}
	}
	return ""
}
