package hostcheck

import (
	"slices"
	"strings"

	"llmos/proto/util/humanize"
)

// checkFabricManager checks that GPUs connected by NVSwitch have joined the fabric. Until then,
// CUDA fails with error 802 (see NVIDIA's Fabric Manager User Guide). In rack-scale systems such as
// GB200, the switches and the fabric manager are not on this host.
func (f *findings) checkFabricManager(n NVIDIAFacts) {
	const name, refuses = "fabric manager", "CUDA fails with error 802 (system not yet initialized)"
	pending, failed, statuses := n.SMI.fabricProblems()
	switches, nvlink5 := humanize.Plural(n.Switches, "NVSwitch"), len(n.SwitchManagers) > 0
	install := installDriverPackage("nvidia-fabricmanager", n.ModuleVersion) + "; then run: sudo systemctl enable --now nvidia-fabricmanager"
	var missing []string
	if nvlink5 {
		switches = "NVLink 5 switches"
		install = "install nvlsm from NVIDIA's repository; run: sudo modprobe ib_umad; echo ib_umad | sudo tee /etc/modules-load.d/ib_umad.conf; " + install
		if !n.SubnetManagerRunning {
			missing = append(missing, "the NVLink subnet manager (nvlsm) is not running")
		}
		if !n.UMADLoaded {
			missing = append(missing, "the kernel module ib_umad is not loaded")
		}
	}
	hasSwitches := n.Switches > 0 || nvlink5
	if hasSwitches && !n.FabricManagerRunning {
		missing = slices.Insert(missing, 0, "the fabric manager is not running")
	}
	const readLog = "run sudo journalctl -u nvidia-fabricmanager on the host that manages the switches"
	switch {
	case len(missing) > 0 && (!n.FabricManagerRunning || pending > 0):
		f.addFailure(name, install, "the host has %s, but %s, so %s", switches, humanize.JoinWithAnd(missing), refuses)
	case failed > 0:
		f.addFailure(name, readLog+", fix the cause, and reboot this host",
			"the NVLink fabric of %s failed to initialize (%s), so the agent does not offer %s", humanize.Plural(failed, "GPU"), strings.Join(statuses, ", "), humanize.PluralForm(failed, "that GPU", "those GPUs"))
	case pending > 0:
		f.addFailure(name, "wait a minute, then "+readLog+" (the fabric manager version must match the driver version, "+n.ModuleVersion+")",
			"%s %s not joined the NVLink fabric, so %s", humanize.Plural(pending, "GPU"), humanize.PluralForm(pending, "has", "have"), refuses)
	case len(missing) > 0:
		f.addWarning(name, install, "the host has %s, but %s, so the GPUs cannot rejoin the fabric after a reset", switches,
			humanize.JoinWithAnd(missing))
	case hasSwitches:
		f.addOK(name, "running for %s", switches)
	}
}

// checkNVLinkDomain reports the host's multi-node NVLink domain, and checks the IMEX service and
// channel. NCCL needs both to share GPU memory between the hosts of a domain.
func (f *findings) checkNVLinkDomain(n NVIDIAFacts) {
	if n.DomainError != "" {
		f.addWarning("NVLink domain", "to see the driver's state, run: sudo nvidia-smi -q", "the NVLink domain and IMEX were not checked: %s", n.DomainError)
	}
	if n.Domain == "" {
		return
	}
	f.addOK("NVLink domain", "the GPUs are in the multi-node NVLink domain %s", n.Domain)
	const effect = "NCCL fails in jobs that span hosts of the NVLink domain"
	if !n.IMEXRunning {
		f.addWarning("IMEX", installDriverPackage("nvidia-imex", n.ModuleVersion)+"; list the domain's hosts in /etc/nvidia-imex/nodes_config.cfg; then run: sudo systemctl enable --now nvidia-imex",
			"the nvidia-imex service is not running, so %s", effect)
	}
	if !n.IMEXChannel {
		f.addWarning("IMEX", `run: echo "options nvidia NVreg_CreateImexChannel0=1" | sudo tee /etc/modprobe.d/nvidia-imex.conf; run sudo update-initramfs -u (dracut -f on Red Hat); reboot the host`,
			"/dev/nvidia-caps-imex-channels has no channel, so %s", effect)
	}
	if n.IMEXRunning && n.IMEXChannel {
		f.addOK("IMEX", "the nvidia-imex service is running, and a channel exists")
	}
}

// installDriverPackage returns the instruction to install a package whose version must match the
// driver. Ubuntu has the driver branch in the package name, and so has NVIDIA before branch 580.
func installDriverPackage(name, version string) string {
	return "run sudo apt install " + name + "-" + textBefore(version, ".") + ", or with NVIDIA's repository and driver 580 or later, sudo apt install '" + name + "=" + version + "*'"
}
