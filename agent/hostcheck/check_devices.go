package hostcheck

import (
	"slices"

	"llmos/proto/humanize"
)

// checkAMD checks that the amdgpu driver is loaded and that the task user can open the device
// files. Distributions grant access to those files through the render group.
func (f *findings) checkAMD(s AgentSettings, r Facts) {
	a := r.AMD
	if len(a.GPUs) == 0 {
		return
	}
	all := humanize.Plural(len(a.GPUs), "GPU")
	switch {
	case a.GPUs[0].Driver != "amdgpu":
		f.addFailure("driver", "sudo modprobe amdgpu; what it says is explained by: sudo dmesg | grep -i amdgpu", "AMD's driver amdgpu does not run %s", all)
	case !a.KFD.Exists:
		f.addFailure("driver", "install amdgpu-dkms of ROCm, or a kernel with CONFIG_HSA_AMD", "amdgpu runs %s without /dev/kfd, by which ROCm computes", all)
	case a.RenderNodes < len(a.GPUs):
		f.addFailure("device files", "sudo udevadm trigger --subsystem-match=drm", "%s in /dev/dri for %s", humanize.Plural(a.RenderNodes, "renderD file"), all)
	case !a.KFD.allows(r.TaskUser, 6):
		f.addFailure("device files", "sudo usermod -a -G render,video "+r.TaskUser.Name+", and restart the agent",
			"tasks run as %s, who may not open /dev/kfd", r.TaskUser.Name)
	default:
		f.addOK("driver", "amdgpu for %s of AMD, which %s may use", all, r.TaskUser.Name)
	}
}

// checkInfiniBand checks InfiniBand and RoCE adapters, the locked-memory limit that RDMA needs, and
// GPUDirect support.
func (f *findings) checkInfiniBand(r Facts) {
	ib := r.InfiniBand
	if ib.Adapters == 0 {
		return
	}
	if ib.Active == 0 {
		f.addWarning("InfiniBand", "ibstat; InfiniBand needs a subnet manager (opensm) on one host or a switch", "%s and no port that is active, so ranks speak over TCP", humanize.Plural(ib.Adapters, "adapter"))
	} else {
		f.addOK("InfiniBand", "%s, %s active", humanize.Plural(ib.Adapters, "adapter"), humanize.Plural(ib.Active, "port"))
	}
	if r.Limits.LockedBytes >= 0 {
		f.addWarning("locked memory", "LimitMEMLOCK=infinity in the agent's unit (sudo systemctl edit llmos-agent), or ulimit -l unlimited before it starts",
			"a process started here may lock %s, and NCCL fails over InfiniBand: cannot allocate memory", humanize.WholeBytes(r.Limits.LockedBytes))
	} else {
		f.addOK("locked memory", "no limit")
	}
	if len(r.NVIDIA.GPUs) == 0 || r.NVIDIA.ModuleVersion == "" {
		return
	}
	switch {
	case ib.PeerMem:
		f.addOK("GPUDirect", "nvidia-peermem is loaded: adapters read the GPUs' memory themselves")
	case r.NVIDIA.OpenModule:
		f.addOK("GPUDirect", "the driver's open module shares the GPUs' memory with the adapters (DMA-BUF)")
	default:
		f.addWarning("GPUDirect", "sudo modprobe nvidia-peermem; echo nvidia-peermem | sudo tee /etc/modules-load.d/nvidia-peermem.conf",
			"nvidia-peermem is not loaded, so what GPUs send to other hosts goes by way of the host's memory")
	}
}

// checkContainers checks that a container runtime is available and can give containers access to
// GPUs.
func (f *findings) checkContainers(s AgentSettings, r Facts) {
	c := r.Containers
	switch {
	case c.Socket == "" && s.RuntimeSocket != "":
		f.addWarning("containers", "start the engine, or name its socket with --engine", "%s is no socket, so jobs with an image run on other hosts", s.RuntimeSocket)
	case c.Socket == "" && c.Apptainer != "" && c.NoNamespaces:
		f.addWarning("containers", "raise user.max_user_namespaces with sysctl; on Debian, set kernel.unprivileged_userns_clone to 1 as well",
			"the kernel gives users no namespaces of their own, so %s runs no images", c.Apptainer)
	case c.Socket == "" && c.Apptainer != "":
		f.addOK("containers", "no engine listens, and %s runs images", c.Apptainer)
	case c.Socket == "":
		f.addOK("containers", "no engine listens (Docker, Podman): jobs with an image run on other hosts")
	case s.NoDevices || len(r.NVIDIA.GPUs) == 0:
		f.addOK("containers", "an engine listens at %s", c.Socket)
	case !c.CDI && !c.NVIDIARuntime:
		f.addWarning("containers", "install nvidia-container-toolkit, then: sudo nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml",
			"the engine knows neither a CDI file of the GPUs nor NVIDIA's runtime, so jobs with an image get no GPU here")
	default:
		f.addOK("containers", "an engine listens at %s, and knows the GPUs by %s", c.Socket, map[bool]string{true: "CDI", false: "NVIDIA's runtime"}[c.CDI])
	}
}

// requiredControllers are the cgroup controllers that enforce a task's resource limits.
var requiredControllers = []string{"cpu", "memory", "pids"}

// checkKernel checks the kernel features that limit tasks.
func (f *findings) checkKernel(r Facts) {
	k := r.Kernel
	var missing []string
	for _, c := range requiredControllers {
		if !slices.Contains(k.Controllers, c) {
			missing = append(missing, c)
		}
	}
	switch {
	case k.Cgroups == "":
		f.addWarning("cgroups", "sudo mount -t cgroup2 none /sys/fs/cgroup", "none are mounted, so nothing holds tasks to their memory and processors")
	case k.ReadOnly || r.AgentUser.UID != 0:
		f.addWarning("cgroups", "run the agent as root, outside a container or in one with --privileged --cgroupns=host",
			"this user may not make any, so nothing holds tasks to their memory and processors")
	case len(missing) > 0:
		f.addWarning("cgroups", "take cgroup_disable and its like off the kernel's command line; in a container: --cgroupns=host",
			"tasks are not held by %s: the kernel does not hand %s down", joinWithAnd(missing), humanize.PluralForm(len(missing), "it", "them"))
	default:
		f.addOK("cgroups", "%s, with cpu, memory and pids", k.Cgroups)
	}
}
