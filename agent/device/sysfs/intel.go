package sysfs

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

const (
	drmCards    = "sys/class/drm"
	intelVendor = 0x8086
	memoryBar   = 2 // PCI BAR that maps the card's VRAM (Linux: drivers/gpu/drm/xe/regs/xe_bars.h)
	// A larger BAR maps VRAM rather than an integrated GPU's aperture.
	maxIntegratedApertureBytes = 2 << 30
)

// intelModel describes a discrete Intel GPU model.
type intelModel struct {
	name string
	gib  []int64 // available memory sizes in GiB, ascending
}

// intelModels maps PCI device IDs to models (Linux: include/drm/intel/pciids.h; Intel's "Hardware
// Table" at dgpu-docs.intel.com). Unlisted models are named after their device ID.
var intelModels = map[int64]intelModel{
	0x56a0: {"Arc-A770", []int64{8, 16}}, 0x56a1: {"Arc-A750", []int64{8}}, 0x56a2: {"Arc-A580", []int64{8}}, 0x56a5: {"Arc-A380", []int64{6}}, 0x56a6: {"Arc-A310", []int64{4}},
	0xe20b: {"Arc-B580", []int64{12}}, 0xe20c: {"Arc-B570", []int64{10}}, 0xe211: {"Arc-Pro-B60", []int64{24}}, 0xe212: {"Arc-Pro-B50", []int64{16}},
	0x56c0: {"Flex-170", []int64{16}}, 0x56c1: {"Flex-140", []int64{6}},
	0x0bd5: {"Max-1550", []int64{128}}, 0x0bd6: {"Max-1550", []int64{128}}, 0x0bda: {"Max-1100", []int64{48}}, 0x0bdb: {"Max-1100", []int64{48}},
}

// IntelProber discovers discrete Intel GPUs through the sysfs files of the xe and i915 drivers.
// Integrated GPUs share host memory and are not listed. A GPU's path is its render node. GPUs are
// indexed in PCI address order, which is how Level Zero numbers the GPUs that a process can open.
type IntelProber struct{ fs rootFS }

// NewIntelProber returns a prober that reads the file tree under root, which is "/" except in
// tests.
func NewIntelProber(root string) *IntelProber { return &IntelProber{rootFS(root)} }

// Name returns "intel".
func (p *IntelProber) Name() string { return "intel" }

// Probe returns the discrete Intel GPUs.
func (p *IntelProber) Probe(context.Context) ([]*pb.Device, error) {
	var out []*pb.Device
	for _, card := range p.listCards() {
		dir := filepath.Join(drmCards, card.name)
		id, ok := p.fs.readInt(dir, "device/device")
		model, known := intelModels[id]
		bytes := p.memoryBytes(dir, card.pci, model)
		if !ok || bytes <= 0 || len(out) == maxDevices {
			continue
		}
		if !known {
			model.name = fmt.Sprintf("Intel-%04x", id)
		}
		d := &pb.Device{Id: "intel-" + card.pci, Kind: "gpu", Vendor: "intel", Model: withMemorySuffix(model.name, bytes), MemoryBytes: bytes,
			Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(len(out)), BusId: card.pci, NumaNode: p.fs.numaNode(card.pci), PciePath: p.fs.pciePath(card.pci)}
		for _, name := range p.fs.listDir(dir, "device/drm") {
			if strings.HasPrefix(name, "renderD") {
				d.Path = "/dev/dri/" + name
			}
		}
		out = append(out, d)
	}
	return out, nil
}

// intelCard is a DRM card name, such as "card0", and the card's PCI address.
type intelCard struct{ name, pci string }

// listCards returns the Intel DRM cards, sorted by PCI address. It skips connectors such as
// card0-HDMI-A-1.
func (p *IntelProber) listCards() (cards []intelCard) {
	for _, name := range p.fs.listDir(drmCards) {
		if _, err := strconv.Atoi(strings.TrimPrefix(name, "card")); err != nil || !strings.HasPrefix(name, "card") {
			continue
		}
		pci := p.fs.linkTargetName(drmCards, name, "device")
		if vendor, ok := p.fs.readInt(drmCards, name, "device/vendor"); ok && vendor == intelVendor && strings.Count(pci, ":") == 2 {
			cards = append(cards, intelCard{name, pci})
		}
	}
	slices.SortFunc(cards, func(a, b intelCard) int { return strings.Compare(a.pci, b.pci) })
	return cards
}

// memoryBytes returns the card's VRAM size, or 0 if the card has no VRAM. Out-of-tree drivers
// report the size per tile (xe) or in total (i915). In-tree drivers do not report it, so
// memoryBytes falls back to the model's advertised size, or to the BAR size for an unknown model.
func (p *IntelProber) memoryBytes(dir, pci string, model intelModel) (sum int64) {
	for _, name := range p.fs.listDir(dir, "device") {
		if strings.HasPrefix(name, "tile") {
			if n, ok := p.fs.readInt(dir, "device", name, "physical_vram_size_bytes"); ok && n > 0 {
				sum += n
			}
		}
	}
	if n, ok := p.fs.readInt(dir, "lmem_total_bytes"); ok && n > sum {
		sum = n
	}
	if sum > 0 {
		return sum
	}
	barBytes := p.fs.pciBARSize(pci, memoryBar)
	if len(model.gib) == 0 {
		if barBytes > maxIntegratedApertureBytes {
			return barBytes
		}
		return 0
	}
	sum = model.gib[0] << 30
	// The BAR is either the VRAM size rounded up to a power of two, or a small window.
	for _, gib := range model.gib {
		if gib<<30 <= barBytes {
			sum = gib << 30
		}
	}
	return sum
}

// Usage returns the GPUs' temperatures. The drivers do not expose per-process usage in sysfs.
func (p *IntelProber) Usage(ctx context.Context) (device.Usage, error) {
	devices, err := p.Probe(ctx)
	if err != nil {
		return device.Usage{}, err
	}
	use := device.Usage{Metrics: map[string]device.Metrics{}}
	for _, d := range devices {
		f := device.UnknownMetrics
		if n, ok := p.fs.readFirstMatchInt(pciDevices, d.BusId, "hwmon/hwmon*/temp*_input"); ok && n >= 0 {
			f.Celsius = int32(min(n/1000, 1000))
		}
		use.Metrics[d.Id] = f
	}
	return use, nil
}
