package hostcheck

import (
	"strings"

	"llmos/agent/tasknet"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// checkTaskNetwork checks the address on which NCCL listens in a task. host may be nil.
func (f *findings) checkTaskNetwork(host *tasknet.Host) {
	if host == nil {
		return
	}
	const name = "task network"
	c := host.Choose(nil, nil)
	overridden := host.Conf[taskconventions.EnvNCCLInterface]
	switch {
	case c.Problem != "":
		f.addWarning(name, c.Remedy, "%s; jobs on several nodes can hang or be slow", c.Problem)
	case c.NCCLInterface == "":
		f.addOK(name, "no interface has the agent's address, so NCCL chooses the interfaces itself")
	case overridden != "" && c.Source != tasknet.HostConfPath:
		f.addOK(name, "NCCL uses %s, from %s, instead of %s from %s", c.Describe(), c.Source, overridden, tasknet.HostConfPath)
	default:
		f.addOK(name, "NCCL uses %s, from %s", c.Describe(), c.Source)
	}
}

// RDMAStatus describes whether tasks can use the host's RDMA adapters.
type RDMAStatus struct {
	Devices        []string // the adapters with an active port
	Problem        string   // why no task can use an adapter
	LibraryProblem string   // why a task without an image cannot use an adapter
}

// FindSwitchManagers returns NVIDIAFacts.SwitchManagers. It reads each adapter's firmware data, which is slow.
func (h Host) FindSwitchManagers() (addresses []string) {
	for _, dir := range h.glob("/sys/class/infiniband/*/device") {
		if strings.Contains(h.readText(dir+"/vpd"), switchManagerMark) {
			addresses = append(addresses, h.readUevent(dir + "/uevent")["PCI_SLOT_NAME"])
		}
	}
	return addresses
}

// ReadRDMA returns the status for tasks of the named user. An empty name means the agent's user.
// switchManagers is the result of FindSwitchManagers.
func (h Host) ReadRDMA(taskUser string, switchManagers []string) (status RDMAStatus) {
	if !h.exists("/sys/class/infiniband") {
		return status
	}
	user := h.CurrentUser
	if u, found := h.LookupUser(taskUser); found {
		user = u
	}
	ib := h.readInfiniBand(user, switchManagers)
	status.Devices = ib.ActiveAdapters
	switch {
	case len(ib.WithoutDeviceFile) > 0:
		status.Problem = "/dev/infiniband has no file for " + humanize.JoinWithAnd(ib.WithoutDeviceFile)
	case len(ib.DeniedFiles) > 0:
		status.Problem = "user " + user.Name + " cannot open " + humanize.JoinWithAnd(ib.DeniedFiles)
	}
	switch {
	case ib.Active == 0:
	case !ib.Library:
		status.LibraryProblem = "libibverbs is not installed"
	case len(ib.WithoutProvider) > 0:
		status.LibraryProblem = "libibverbs has no provider for " + humanize.JoinWithAnd(ib.WithoutProvider)
	}
	return status
}
