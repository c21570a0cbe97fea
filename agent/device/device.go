package device

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// MaxDevices is the maximum number of devices on one node, across all probers.
const MaxDevices = 256

// MaxIDBytes limits the length of a device's ID, model and bus ID.
const MaxIDBytes = 128

// A Prober discovers devices of one kind.
type Prober interface {
	// Name returns a short name for logs and health reasons, such as "nvml".
	Name() string
	// Probe returns the devices that are currently present. Finding no devices is not an error.
	// After an error, the devices from the last successful probe are assumed to still exist. Probe
	// is not called concurrently, and the caller owns the result.
	Probe(ctx context.Context) ([]*pb.Device, error)
}

// Inventory describes a node's host resources and devices. Devices are sorted by vendor, index and
// ID. An Inventory must not be modified after it is published.
type Inventory struct {
	Host    HostInfo
	Devices []*pb.Device
}

// Equal reports whether both inventories have the same host information and devices.
func (inv Inventory) Equal(other Inventory) bool {
	return inv.Host.equal(other.Host) && slices.EqualFunc(inv.Devices, other.Devices, func(a, b *pb.Device) bool {
		return proto.Equal(a, b)
	})
}

// mergeDevices merges the probers' results into one sorted list. If an ID appears twice, only the
// first device is kept, so that no device can be allocated twice. The dropped result lists the IDs
// of duplicates and of devices beyond MaxDevices.
func mergeDevices(lists ...[]*pb.Device) (devices []*pb.Device, dropped []string) {
	seen := map[string]bool{}
	for _, list := range lists {
		for _, d := range list {
			if seen[d.Id] || len(devices) == MaxDevices {
				dropped = append(dropped, d.Id)
				continue
			}
			seen[d.Id] = true
			devices = append(devices, d)
		}
	}
	slices.SortStableFunc(devices, func(a, b *pb.Device) int {
		return cmp.Or(cmp.Compare(a.Vendor, b.Vendor), cmp.Compare(a.Index, b.Index), cmp.Compare(a.Id, b.Id))
	})
	return devices, dropped
}

// markStale returns copies of devices with every healthy device marked STALE. A failed device stays
// FAILED, because that state is more severe.
func markStale(devices []*pb.Device, reason string) []*pb.Device {
	out := make([]*pb.Device, len(devices))
	for i, d := range devices {
		out[i] = proto.Clone(d).(*pb.Device)
		if d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK {
			out[i].Health, out[i].Reason = pb.DeviceHealth_DEVICE_HEALTH_STALE, reason
		}
	}
	return out
}

// NVLinkDomain returns the multi-node NVLink domain of a node's devices. It returns "" if no device
// is in a domain, or if the devices are in different domains.
func NVLinkDomain(devices []*pb.Device) (domain string) {
	for _, d := range devices {
		if domain != "" && d.NvlinkDomain != "" && d.NvlinkDomain != domain {
			return ""
		}
		domain = cmp.Or(domain, d.NvlinkDomain)
	}
	return domain
}
