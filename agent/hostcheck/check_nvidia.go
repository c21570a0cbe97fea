package hostcheck

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/util/humanize"
)

// checkNVIDIA checks the NVIDIA driver, the device files and the state of the GPUs.
func (f *findings) checkNVIDIA(r Facts) {
	n := r.NVIDIA
	if len(n.GPUs) == 0 {
		return
	}
	if n.ModuleVersion == "" {
		f.diagnoseUnloadedDriver(r)
		return
	}
	switch known := len(n.Libraries) > 0; {
	case known && !slices.Contains(n.Libraries, n.ModuleVersion):
		f.addFailure("driver", "reboot the host, or reload the kernel modules: sudo rmmod nvidia_uvm nvidia_drm nvidia_modeset nvidia && sudo modprobe nvidia",
			"the loaded NVIDIA driver is version %s, but its libraries are version %s: the libraries were updated after the host booted",
			n.ModuleVersion, humanize.JoinWithAnd(n.Libraries))
		return
	case !known && n.SMI == nil: // if nvidia-smi works, the libraries are in a directory that was not searched
		f.addFailure("driver", "install the libraries that match the driver version, for example: sudo apt install libnvidia-compute-"+textBefore(n.ModuleVersion, "."),
			"NVIDIA driver %s is loaded, but libcuda and libnvidia-ml are not installed", n.ModuleVersion)
		return
	}
	f.addOK("driver", "NVIDIA %s for %s%s", n.ModuleVersion, humanize.Plural(len(n.GPUs), "GPU"), n.SMI.modelListSuffix())
	f.checkNVIDIADeviceFiles(r)
	f.checkFabricManager(n)
	f.checkNVLinkDomain(n)
	if n.SMI == nil {
		f.addWarning("GPU state", "to see the error, run: sudo nvidia-smi; if the command is missing, install it, for example: sudo apt install nvidia-utils-"+textBefore(n.ModuleVersion, ".")+"-server",
			"nvidia-smi failed or did not respond, so GPU memory errors and modes were not checked")
		return
	}
	f.checkLostGPUs(n)
	f.checkGPUMemoryErrors(n.SMI.GPUs)
	f.checkGPUModes(n.SMI.GPUs)
}

// diagnoseUnloadedDriver adds a failure that explains why the NVIDIA driver is not loaded.
func (f *findings) diagnoseUnloadedDriver(r Facts) {
	n, all := r.NVIDIA, humanize.Plural(len(r.NVIDIA.GPUs), "GPU")
	switch driver := n.GPUs[0].Driver; {
	case driver == "nouveau":
		f.addFailure("driver", `run echo "blacklist nouveau" | sudo tee /etc/modprobe.d/nouveau.conf; run sudo update-initramfs -u (dracut -f on Red Hat); install the NVIDIA driver; reboot the host`,
			"the nouveau driver, which does not support CUDA, is loaded for %s instead of the NVIDIA driver", all)
	case driver == "vfio-pci":
		f.addFailure("driver", "remove the GPUs from the vfio-pci ID list in /etc/modprobe.d and on the kernel command line, then reboot the host",
			"%s %s reserved for virtual machines (vfio-pci)", all, humanize.PluralForm(len(n.GPUs), "is", "are"))
	case slices.Contains(n.BuiltForKernels, r.Kernel.Release) && r.Kernel.SecureBoot:
		f.addFailure("driver", "run sudo mokutil --import /var/lib/shim-signed/mok/MOK.der (Ubuntu, Debian), reboot, and enroll the key at the console; or disable Secure Boot",
			"the NVIDIA driver is installed but not loaded; Secure Boot is enabled and rejects modules whose signing key is not enrolled")
	case slices.Contains(n.BuiltForKernels, r.Kernel.Release):
		f.addFailure("driver", "run: sudo modprobe nvidia; if that fails, run: sudo dmesg | grep -i nvrm", "the NVIDIA driver is installed for %s, but is not loaded", all)
	case len(n.BuiltForKernels) > 0:
		f.addFailure("driver", "run: sudo apt install linux-headers-"+r.Kernel.Release+" && sudo dkms autoinstall && sudo modprobe nvidia",
			"the NVIDIA driver is built for kernel %s, but the running kernel is %s", n.BuiltForKernels[len(n.BuiltForKernels)-1], r.Kernel.Release)
	default:
		f.addFailure("driver", "install the driver from your distribution or from NVIDIA, for example: sudo ubuntu-drivers install --gpgpu", "found %s from NVIDIA, but no driver is installed for %s", all, humanize.PluralForm(len(n.GPUs), "it", "them"))
	}
}

// checkNVIDIADeviceFiles checks the device files that CUDA opens. NVIDIA's tools create the files
// on demand, but a task lacks the privileges to do so. An agent that runs as root can create the
// files, so missing files are then only a warning.
func (f *findings) checkNVIDIADeviceFiles(r Facts) {
	const remedy = "run: sudo nvidia-smi -L && sudo nvidia-modprobe -u -c=0"
	n, single, add := r.NVIDIA, 0, f.addFailure
	if r.AgentUser.UID == 0 {
		add = f.addWarning
	}
	for _, name := range n.Files {
		if strings.TrimLeft(strings.TrimPrefix(name, "nvidia"), "0123456789") == "" {
			single++
		}
	}
	switch {
	case !slices.Contains(n.Files, "nvidiactl") || single == 0:
		add("device files", remedy, "/dev/nvidiactl or /dev/nvidia0 is missing, because no program has used the driver since the host booted")
	case !slices.Contains(n.Files, "nvidia-uvm"):
		add("device files", remedy, "/dev/nvidia-uvm, which CUDA requires, is missing")
	case single < len(n.GPUs):
		f.addWarning("device files", remedy, "/dev has only %s for %d GPUs", humanize.Plural(single, "device file"), len(n.GPUs))
	default:
		f.addOK("device files", "/dev/nvidiactl, /dev/nvidia-uvm and a device file for each GPU exist")
	}
}

// checkLostGPUs reports GPUs that are on the PCI bus but that the driver does not list.
func (f *findings) checkLostGPUs(n NVIDIAFacts) {
	known := map[string]bool{}
	for _, g := range n.SMI.GPUs {
		known[normalizePCIAddress(g.Address)] = true
	}
	var lost []string
	for _, g := range n.GPUs {
		if !known[normalizePCIAddress(g.Address)] {
			lost = append(lost, g.Address)
		}
	}
	const remedy = "check the kernel log with sudo dmesg | grep -i -e nvrm -e xid, then reboot the host; replace the GPU if it disappears again"
	switch {
	case len(lost) == len(n.GPUs):
		f.addFailure("GPU state", remedy, "the PCI bus has %s, but the driver detects none", humanize.Plural(len(lost), "GPU"))
	case len(lost) > 0:
		f.addWarning("GPU state", remedy, "the driver does not detect %s, which %s on the PCI bus", humanize.JoinWithAnd(lost),
			humanize.PluralForm(len(lost), "is", "are"))
	}
}

// normalizePCIAddress converts a PCI address to the kernel's format. nvidia-smi prints an 8-digit
// domain instead of 4 digits.
func normalizePCIAddress(s string) string {
	domain, rest, _ := strings.Cut(strings.ToLower(s), ":")
	if len(domain) > 4 {
		domain = domain[len(domain)-4:]
	}
	return domain + ":" + rest
}

// checkGPUMemoryErrors reports GPUs that need a reset or replacement because of memory errors.
func (f *findings) checkGPUMemoryErrors(list []SMIGPU) {
	var broken, pending, uncorrected []string
	for i, g := range list {
		switch name := fmt.Sprint(i); {
		case g.Failed == "Yes":
			broken = append(broken, name)
		case g.Pending == "Yes" || g.Retirement == "Yes":
			pending = append(pending, name)
		case g.Volatile > 0:
			uncorrected = append(uncorrected, name)
		}
	}
	if len(broken) > 0 {
		f.addWarning("GPU memory", "replace the GPU", "%s no spare rows left to remap failed memory", gpuListPhrase(broken, "has", "have"))
	}
	if len(pending) > 0 {
		f.addWarning("GPU memory", "when no job is running, run sudo nvidia-smi --gpu-reset -i "+strings.Join(pending, ",")+", or reboot the host",
			"%s a reset to remap failed memory rows", gpuListPhrase(pending, "needs", "need"))
	}
	if len(uncorrected) > 0 {
		f.addWarning("GPU memory", "check the kernel log with sudo dmesg | grep -i xid; when no job is running, run: sudo nvidia-smi --gpu-reset -i "+strings.Join(uncorrected, ","),
			"%s had uncorrectable ECC errors since the driver was loaded", gpuListPhrase(uncorrected, "has", "have"))
	}
	if len(broken)+len(pending)+len(uncorrected) == 0 {
		f.addOK("GPU memory", "no uncorrectable ECC errors and no pending row remapping")
	}
}

// checkGPUModes checks the persistence mode, compute mode and MIG mode of each GPU.
func (f *findings) checkGPUModes(list []SMIGPU) {
	var exclusive, emptyMIG, partitioned []string
	idle := false
	for i, g := range list {
		name := fmt.Sprint(i)
		if g.Persistence == "Disabled" {
			idle = true
		}
		if g.ComputeMode != "" && g.ComputeMode != "Default" {
			exclusive = append(exclusive, name)
		}
		switch {
		case g.MIG == "Enabled" && len(g.Slices) == 0:
			emptyMIG = append(emptyMIG, name)
		case g.MIG == "Enabled":
			partitioned = append(partitioned, name)
		}
	}
	if idle {
		f.addWarning("persistence", "run: sudo nvidia-smi -pm 1; to make the setting permanent, remove --no-persistence-mode from the unit of nvidia-persistenced and run: sudo systemctl enable --now nvidia-persistenced", "persistence mode is off, so a job waits several seconds for an idle GPU to initialize")
	} else {
		f.addOK("persistence", "persistence mode is on")
	}
	if len(exclusive) > 0 {
		f.addWarning("compute mode", "run: sudo nvidia-smi -c DEFAULT", "%s in exclusive or prohibited compute mode, so tasks can share a GPU only through MPS", gpuListPhrase(exclusive, "is", "are"))
	}
	if len(emptyMIG) > 0 {
		f.addWarning("MIG", "create slices with llmos mig NODE GPU 7x1g.10gb (requires llmos agent --allow-mig), or disable MIG when no job is running: sudo nvidia-smi -mig 0 -i "+strings.Join(emptyMIG, ","),
			"%s unusable: MIG mode is enabled, but there are no MIG slices", gpuListPhrase(emptyMIG, "is", "are"))
	}
	if len(partitioned) > 0 {
		f.addOK("MIG", "%s partitioned; each MIG slice is a separate device", gpuListPhrase(partitioned, "is", "are"))
	}
}
