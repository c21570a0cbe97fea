package hostcheck

import (
	"path/filepath"
	"strings"

	"llmos/proto/util/humanize"
)

// checkInfiniBand checks InfiniBand and RoCE adapters, the locked-memory limit that RDMA needs, and
// GPUDirect support.
func (f *findings) checkInfiniBand(r Facts) {
	ib := r.InfiniBand
	if ib.Adapters == 0 {
		return
	}
	usable := f.checkVerbs(ib, r.TaskUser)
	if ib.EFA {
		f.checkEFA(ib.OFIPlugin, r.Trial)
	}
	if r.Limits.LockedBytes >= 0 {
		f.addWarning("locked memory", "set LimitMEMLOCK=infinity in the agent's systemd unit (sudo systemctl edit llmos-agent), or run ulimit -l unlimited before you start the agent",
			"the locked memory limit is %s, so NCCL over InfiniBand fails with \"cannot allocate memory\"", humanize.WholeBytes(r.Limits.LockedBytes))
	} else {
		f.addOK("locked memory", "no limit")
	}
	if len(r.NVIDIA.GPUs) == 0 || r.NVIDIA.ModuleVersion == "" {
		return
	}
	switch {
	case !ib.PeerMem && !r.NVIDIA.OpenModule:
		f.addWarning("GPUDirect", "run: sudo modprobe nvidia-peermem; echo nvidia-peermem | sudo tee /etc/modules-load.d/nvidia-peermem.conf",
			"nvidia-peermem is not loaded, so GPU traffic to other hosts is copied through host memory")
	case !usable: // GPUDirect RDMA needs a usable adapter
	case ib.PeerMem:
		f.addOK("GPUDirect", "nvidia-peermem is loaded, so network adapters can access GPU memory directly")
	default:
		f.addOK("GPUDirect", "the open NVIDIA kernel module lets network adapters access GPU memory directly (DMA-BUF)")
	}
}

// checkEFA checks that a task can load the plugin through which NCCL uses an Elastic Fabric Adapter.
// An installed plugin is not enough, because tasks do not get the LD_LIBRARY_PATH of a login shell.
func (f *findings) checkEFA(installed string, trial *Trial) {
	const name = "EFA"
	switch {
	case trial != nil && trial.Plugin != "":
		f.addOK(name, "a task loaded the NCCL plugin %s", trial.Plugin)
	case installed == "":
		f.addWarning(name, "install aws-ofi-nccl with the AWS EFA installer; give containers its libraries with --task-mount and --task-env",
			"the host has an Elastic Fabric Adapter but no aws-ofi-nccl plugin, so NCCL communicates over TCP")
	case trial != nil && trial.PluginErr != nil:
		flags := "--task-env LD_LIBRARY_PATH=" + filepath.Dir(installed)
		if file := filepath.Base(installed); file != defaultNCCLPlugin {
			suffix := strings.TrimPrefix(file, "libnccl-net-")
			flags += " --task-env NCCL_NET_PLUGIN=" + strings.TrimSuffix(suffix, ".so")
		}
		f.addWarning(name, "start the agent with "+flags+"; if the plugin needs other libraries, add their directories to LD_LIBRARY_PATH",
			"a task cannot load the aws-ofi-nccl plugin, so NCCL communicates over TCP: %v", trial.PluginErr)
	}
}

// checkVerbs checks that a task can use the adapters through libibverbs, and reports whether the
// check passed. If NCCL finds no usable adapter, NCCL uses TCP and logs that only at level INFO.
func (f *findings) checkVerbs(ib InfiniBandFacts, user User) bool {
	const name, install = "InfiniBand", "run: sudo apt install rdma-core ibverbs-providers; on Red Hat, run: sudo dnf install rdma-core libibverbs"
	before, all := len(*f), humanize.Plural(ib.Adapters, "adapter")
	switch {
	case ib.Active == 0:
		f.addWarning(name, "check the ports with ibstat; InfiniBand requires a subnet manager (opensm) on a host or a switch", "found %s but no active port, so ranks communicate over TCP", all)
	case !ib.Library:
		f.addWarning(name, install, "found %s, but libibverbs.so.1 is not installed, so ranks outside containers communicate over TCP", all)
	case len(ib.WithoutProvider) > 0:
		f.addWarning(name, install, "libibverbs has no provider for %s, so ranks outside containers cannot use %s",
			humanize.JoinWithAnd(ib.WithoutProvider),
			humanize.PluralForm(len(ib.WithoutProvider), "that adapter", "those adapters"))
	}
	if n := len(ib.WithoutDeviceFile); n > 0 {
		f.addWarning(name, "run: sudo modprobe ib_uverbs; if the agent runs in a container, add --device /dev/infiniband",
			"/dev/infiniband has no uverbs file for %s, so ranks cannot use %s", humanize.JoinWithAnd(ib.WithoutDeviceFile),
			humanize.PluralForm(n, "that adapter", "those adapters"))
	}
	if len(ib.DeniedFiles) > 0 {
		f.addWarning(name, "install rdma-core, whose udev rules set the permissions, then run: sudo udevadm trigger --subsystem-match=infiniband_verbs",
			"tasks run as user %s, which has no permission to open %s", user.Name, humanize.JoinWithAnd(ib.DeniedFiles))
	}
	if len(*f) > before {
		return false
	}
	f.addOK(name, "%s, %s active, usable by user %s", all, humanize.Plural(ib.Active, "port"), user.Name)
	return true
}

// checkACS checks whether PCI switches redirect peer-to-peer traffic through the CPU. NCCL's
// troubleshooting guide names Access Control Services (ACS) as a cause of slow transfers and hangs.
func (f *findings) checkACS(a ACSFacts) {
	switch {
	case len(a.Redirecting) > 0:
		f.addWarning("PCI ACS", "on bare metal, disable ACS in the firmware settings, or run after each boot: for port in "+strings.Join(a.Redirecting, " ")+
			"; do sudo setpci -s $port ECAP_ACS+0x6.w=0000; done; keep ACS enabled if the host is or runs a virtual machine",
			"Access Control Services (ACS) on %s redirect direct GPU transfers through the CPU, so NCCL can be slow or hang", humanize.Plural(len(a.Redirecting), "PCI switch port"))
	case a.Unreadable > 0:
		f.addWarning("PCI ACS", "run the check as root", "Access Control Services (ACS) were not checked, because the configuration of %s is not readable", humanize.Plural(a.Unreadable, "PCI switch port"))
	case a.Ports > 0:
		f.addOK("PCI ACS", "no PCI switch redirects direct GPU transfers through the CPU")
	}
}
