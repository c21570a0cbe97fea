package fsm

import (
	"net/netip"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// maxTaskNetworkEntries limits the interfaces, addresses and RDMA devices in a record.
const maxTaskNetworkEntries = 32

// taskNetworkAtStateVersion returns the record to store for an agent's report.
func (a *applier) taskNetworkAtStateVersion(report *pb.TaskNetwork) *pb.TaskNetwork {
	if report == nil || !a.txn.Supports(stateversion.TaskNetwork) {
		return nil
	}
	record := &pb.TaskNetwork{
		Source:             truncateText(report.Source),
		Problem:            truncateText(report.Problem),
		Remedy:             truncateText(report.Remedy),
		RdmaProblem:        truncateText(report.RdmaProblem),
		RdmaLibraryProblem: truncateText(report.RdmaLibraryProblem),
	}
	for _, i := range report.Interfaces[:min(len(report.Interfaces), maxTaskNetworkEntries)] {
		if ip, err := netip.ParseAddr(i.GetAddress()); err == nil {
			record.Interfaces = append(record.Interfaces, &pb.TaskInterface{Name: truncateText(i.Name), Address: ip.WithZone("").String()})
		}
	}
	for _, address := range report.SelectableAddresses[:min(len(report.SelectableAddresses), maxTaskNetworkEntries)] {
		if ip, err := netip.ParseAddr(address); err == nil {
			record.SelectableAddresses = append(record.SelectableAddresses, ip.WithZone("").String())
		}
	}
	for _, name := range report.RdmaDevices[:min(len(report.RdmaDevices), maxTaskNetworkEntries)] {
		record.RdmaDevices = append(record.RdmaDevices, truncateText(name))
	}
	for _, name := range taskconventions.NCCLRDMAVariables {
		if value := report.RdmaSettings[name]; value != "" {
			if record.RdmaSettings == nil {
				record.RdmaSettings = map[string]string{}
			}
			record.RdmaSettings[name] = truncateText(value)
		}
	}
	return record
}
