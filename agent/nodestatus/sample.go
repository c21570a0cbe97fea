package nodestatus

import (
	"time"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

// maxDeviceUsageAge is the age beyond which device usage is omitted from node samples.
const maxDeviceUsageAge = 30 * time.Second

// buildNodeSample returns a sample of the node's free resources, network rates and device metrics.
func (m *Monitor) buildNodeSample(now time.Time) *pb.NodeSample {
	s := &pb.NodeSample{TimeMs: now.UnixMilli(), MemoryAvailableBytes: device.MemoryAvailable(), DiskFreeBytes: device.StatDisk(m.Dir.Path()).FreeBytes}
	for _, h := range device.ProbeHugePages() {
		s.HugePagesFree = append(s.HugePagesFree, &pb.HugePages{PageBytes: h.PageBytes, Pages: h.Free})
	}
	if m.Links != nil {
		s.Links = m.Links.List()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.interfaceRates.Rates(m.inventory.Host.Interfaces, now) {
		s.Interfaces = append(s.Interfaces, &pb.InterfaceSample{Name: r.Name, ReceiveBytesPerS: r.ReceiveBytesPerS, SendBytesPerS: r.SendBytesPerS})
	}
	if now.Sub(m.usageAt) > maxDeviceUsageAge {
		return s
	}
	for _, d := range m.inventory.Devices {
		f, known := m.usage.Metrics[d.GetId()]
		if !known {
			f = device.UnknownMetrics
		}
		used := f.UsedBytes
		if used < 0 {
			used = m.processMemoryOnDevice(d.GetId())
		}
		s.Devices = append(s.Devices, &pb.DeviceSample{DeviceId: d.GetId(), Percent: f.UtilizationPercent, MemoryUsedBytes: used, Celsius: f.Celsius,
			Milliwatt: f.Milliwatt, EccCorrected: f.ECCCorrected, EccUncorrected: f.ECCUncorrected, StrangerBytes: m.foreignUsage[d.GetId()].Bytes})
	}
	return s
}

// processMemoryOnDevice returns the total memory that processes use on a device. m.mu must be
// held.
func (m *Monitor) processMemoryOnDevice(id string) (sum int64) {
	for _, p := range m.usage.Processes {
		if p.DeviceID == id {
			sum += p.MemoryBytes
		}
	}
	return sum
}

// fillHostInfo writes the host properties other than devices into n.
func fillHostInfo(n *pb.Node, h device.HostInfo) {
	n.NumaNodes, n.CpuModel, n.Os = int32(h.NUMANodes), h.CPUModel, h.OS
	n.TaskPlatform = taskPlatform()
	n.Interfaces, n.HugePages = nil, nil
	for _, i := range h.Interfaces {
		n.Interfaces = append(n.Interfaces, &pb.NetworkInterface{Name: i.Name, SpeedMbit: i.SpeedMbit, NumaNode: i.NUMANode, BusId: i.BusID})
	}
	for _, p := range h.HugePages {
		n.HugePages = append(n.HugePages, &pb.HugePages{PageBytes: p.PageBytes, Pages: p.Pages})
	}
}
