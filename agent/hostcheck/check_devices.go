package hostcheck

import (
	"slices"

	"llmos/proto/util/humanize"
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
		f.addFailure("driver", "run: sudo modprobe amdgpu; if that fails, run: sudo dmesg | grep -i amdgpu", "the amdgpu driver is not loaded for %s", all)
	case !a.KFD.Exists:
		f.addFailure("driver", "install the ROCm package amdgpu-dkms, or a kernel with CONFIG_HSA_AMD", "the amdgpu driver is loaded for %s, but /dev/kfd, which ROCm requires, is missing", all)
	case a.RenderNodes < len(a.GPUs):
		f.addFailure("device files", "run: sudo udevadm trigger --subsystem-match=drm", "/dev/dri has only %s for %s", humanize.Plural(a.RenderNodes, "renderD file"), all)
	case !a.KFD.allows(r.TaskUser, 6):
		f.addFailure("device files", "run sudo usermod -a -G render,video "+r.TaskUser.Name+", then restart the agent",
			"tasks run as user %s, which has no permission to open /dev/kfd", r.TaskUser.Name)
	default:
		f.addOK("driver", "amdgpu is loaded for %s, and user %s has access", all, r.TaskUser.Name)
	}
}

// checkContainers checks that the agent or a container runtime can run images, and can give them access to GPUs.
func (f *findings) checkContainers(s AgentSettings, r Facts) {
	c := r.Containers
	hasSandbox := r.AgentUser.UID == 0 && !s.NoLandlock && !s.NoImageSandbox && !r.Kernel.NoNamespaces && !r.Kernel.isOlderThan(5, 12)
	lacksCDI := !s.NoDevices && len(r.NVIDIA.GPUs) > 0 && !c.CDI
	const installCDI = "install nvidia-container-toolkit, then run: sudo nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml"
	switch {
	case hasSandbox && !lacksCDI && (c.Socket != "" || s.RuntimeSocket == ""):
		f.addOK("containers", "the agent runs images itself, so it needs no container runtime")
	case hasSandbox && lacksCDI && c.Socket == "" && c.Apptainer == "":
		f.addWarning("containers", installCDI, "the GPUs have no CDI specification, so jobs with an image cannot run on this host")
	case c.Socket == "" && s.RuntimeSocket != "":
		f.addWarning("containers", "start the container runtime, or select its socket with --engine",
			"%s is not a socket, so this host has no container runtime", s.RuntimeSocket)
	case c.Socket == "" && c.Apptainer != "" && c.NoNamespaces:
		f.addWarning("containers", "raise user.max_user_namespaces with sysctl; on Debian, set kernel.unprivileged_userns_clone to 1 as well",
			"unprivileged user namespaces are disabled, so %s cannot run images", c.Apptainer)
	case c.Socket == "" && c.Apptainer != "":
		f.addOK("containers", "no Docker or Podman is running; images run with %s", c.Apptainer)
	case c.Socket == "":
		f.addOK("containers", "no container runtime (Docker or Podman) is running, so jobs with an image cannot run on this host")
	case s.NoDevices || len(r.NVIDIA.GPUs) == 0:
		f.addOK("containers", "a container runtime is listening at %s", c.Socket)
	case !c.CDI && !c.NVIDIARuntime:
		f.addWarning("containers", installCDI,
			"the container runtime has neither a CDI specification for the GPUs nor the NVIDIA runtime, so jobs with an image cannot use GPUs on this host")
	default:
		f.addOK("containers", "a container runtime is listening at %s, and supports GPUs through %s", c.Socket, map[bool]string{true: "CDI", false: "the NVIDIA runtime"}[c.CDI])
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
		f.addWarning("cgroups", "run: sudo mount -t cgroup2 none /sys/fs/cgroup", "no cgroup file system is mounted, so the memory and CPU limits of tasks are not enforced")
	case k.ReadOnly || r.AgentUser.UID != 0:
		f.addWarning("cgroups", "run the agent as root, either outside a container or in a container with --privileged --cgroupns=host",
			"the agent cannot create cgroups, so the memory and CPU limits of tasks are not enforced")
	case len(missing) > 0:
		f.addWarning("cgroups", "remove cgroup_disable and similar options from the kernel command line; in a container, use --cgroupns=host",
			"task limits are not enforced for %s, because the cgroup %s not available", humanize.JoinWithAnd(missing),
			humanize.PluralForm(len(missing), "controller is", "controllers are"))
	default:
		f.addOK("cgroups", "%s, with the cpu, memory and pids controllers", k.Cgroups)
	}
}
