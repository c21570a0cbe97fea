package hostcheck

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// checkNamedFindingsEqual checks the findings with the given name for a host whose tasks run as train.
func checkNamedFindingsEqual(t *testing.T, h Host, name, want string) {
	t.Helper()
	s := defaultAgentSettings("train")
	if got := strings.Join(formatFindingsOfCheck(Evaluate(s, h.CollectFacts(t.Context(), s)), name), "\n"); got != want {
		t.Errorf("the findings of check %s are\n%s, want\n%s", name, got, want)
	}
}

func TestInfiniBandRequiresLibraryProviderAndDeviceFile(t *testing.T) {
	const lib, adapter = "usr/lib/x86_64-linux-gnu/", "sys/class/infiniband/mlx5_3/"
	for _, c := range []struct {
		change []string
		want   string
	}{
		{[]string{lib + "libibverbs.so.1", "-"}, "warning found 8 adapters, but libibverbs.so.1 is not installed, so ranks outside containers communicate over TCP"},
		{[]string{adapter + "device/uevent", "DRIVER=efa"}, "warning libibverbs has no provider for mlx5_3, so ranks outside containers cannot use that adapter"},
		{[]string{"sys/class/infiniband_verbs/uverbs3", "-"}, "warning /dev/infiniband has no uverbs file for mlx5_3, so ranks cannot use that adapter"},
	} {
		h := loadRecordedHost(t, "h100", c.change...)
		checkNamedFindingsEqual(t, h, "InfiniBand", c.want)
		checkNamedFindingsEqual(t, h, "GPUDirect", "")
	}

	h := loadRecordedHost(t, "h100")
	stat := h.Stat
	h.Stat = func(path string) FilePermissions {
		if path == "/dev/infiniband/uverbs3" {
			return FilePermissions{Exists: true, Mode: 0o600}
		}
		return stat(path)
	}
	checkNamedFindingsEqual(t, h, "InfiniBand", "warning tasks run as user train, which has no permission to open /dev/infiniband/uverbs3")

	// An adapter without an active port needs no provider.
	checkNamedFindingsEqual(t, loadRecordedHost(t, "h100", adapter+"device/uevent", "DRIVER=ice", adapter+"ports/1/state", "1: DOWN"),
		"InfiniBand", "ok 8 adapters, 7 ports active, usable by user train")
}

func TestFabricStatusIsChecked(t *testing.T) {
	for status, want := range map[string]string{
		"Success":                "ok running for 4 NVSwitches",
		"Insufficient Resources": "fault the NVLink fabric of 1 GPU failed to initialize (Insufficient Resources), so the agent does not offer that GPU",
	} {
		checkNamedFindingsEqual(t, loadRecordedHost(t, "h100", "nvidia-smi.xml", "<l><gpu><fabric><state>Completed</state><status>"+status+"</status></fabric></gpu></l>"), "fabric manager", want)
	}
}

func TestNVLink5BoardNeedsSubnetManager(t *testing.T) {
	b200 := func(change ...string) Host {
		return loadRecordedHost(t, "h100", slices.Concat([]string{"sys/bus/pci/devices/0000:0*", "-", "proc/900/comm", "nvlsm", "sys/class/infiniband_mad/abi_version", "5",
			"sys/bus/pci/devices/0000:e0:00.0/uevent", "PCI_CLASS=20700\nPCI_ID=15B3:1021", "sys/bus/pci/devices/0000:e0:00.0/vpd", "\x82\x00VA\x0bSMDL=SW_MNG\x78"}, change)...)
	}
	const effect = ", so CUDA fails with error 802 (system not yet initialized)"
	checkNamedFindingsEqual(t, b200(), "fabric manager", "ok running for NVLink 5 switches")
	checkNamedFindingsEqual(t, b200(), "InfiniBand", "ok 7 adapters, 7 ports active, usable by user train")
	checkNamedFindingsEqual(t, b200("proc/2214", "-", "sys/class/infiniband_mad", "-"), "fabric manager",
		"fault the host has NVLink 5 switches, but the fabric manager is not running and the kernel module ib_umad is not loaded"+effect)
	checkNamedFindingsEqual(t, b200("proc/900", "-", "nvidia-smi.xml", "<l><gpu><fabric><state>In Progress</state></fabric></gpu></l>"), "fabric manager",
		"fault the host has NVLink 5 switches, but the NVLink subnet manager (nvlsm) is not running"+effect)
	checkNamedFindingsEqual(t, b200("proc/900", "-"), "fabric manager",
		"warning the host has NVLink 5 switches, but the NVLink subnet manager (nvlsm) is not running, so the GPUs cannot rejoin the fabric after a reset")
}

func TestNVLinkDomainNeedsIMEX(t *testing.T) {
	gb200 := func(change ...string) Host {
		return loadRecordedHost(t, "h100", slices.Concat([]string{"nvlink-domain", "0011.7", "proc/900/comm", "nvidia-imex", "dev/nvidia-caps-imex-channels/channel0", ""}, change)...)
	}
	const effect = ", so NCCL fails in jobs that span hosts of the NVLink domain"
	checkNamedFindingsEqual(t, gb200(), "NVLink domain", "ok the GPUs are in the multi-node NVLink domain 0011.7")
	checkNamedFindingsEqual(t, gb200(), "IMEX", "ok the nvidia-imex service is running, and a channel exists")
	checkNamedFindingsEqual(t, gb200("proc/900/comm", "nvidia-imex-ctl"), "IMEX", "warning the nvidia-imex service is not running"+effect)
	checkNamedFindingsEqual(t, gb200("dev/nvidia-caps-imex-channels/*", "-"), "IMEX", "warning /dev/nvidia-caps-imex-channels has no channel"+effect)
	checkNamedFindingsEqual(t, loadRecordedHost(t, "h100"), "IMEX", "")

	h := gb200()
	h.ProbeNVIDIA = func(context.Context) ([]*pb.Device, error) { return nil, errors.New("NVML did not respond") }
	checkNamedFindingsEqual(t, h, "NVLink domain", "warning the NVLink domain and IMEX were not checked: NVML did not respond")
}

// pciConfigSpaceWithACS returns a configuration space whose second extended capability is ACS.
func pciConfigSpaceWithACS(control uint16) string {
	config := make([]byte, 4096)
	binary.LittleEndian.PutUint32(config[0x100:], 0x148<<20|0x0001)
	binary.LittleEndian.PutUint32(config[0x148:], 0x000d)
	binary.LittleEndian.PutUint16(config[0x14e:], control)
	return string(config)
}

func TestACSIsCheckedOnSwitchPortsAboveGPUs(t *testing.T) {
	const bus, enabled = "sys/bus/pci/devices/", 0x001d
	const good = "ok no PCI switch redirects direct GPU transfers through the CPU"
	cycle := make([]byte, 4096)
	binary.LittleEndian.PutUint32(cycle[0x100:], 0x100<<20|0x0001)
	for config, want := range map[string]string{
		pciConfigSpaceWithACS(0):            good,
		string(cycle):                       good,
		pciConfigSpaceWithACS(enabled):      "warning Access Control Services (ACS) on 1 PCI switch port redirect direct GPU transfers through the CPU, so NCCL can be slow or hang",
		pciConfigSpaceWithACS(enabled)[:64]: "warning Access Control Services (ACS) were not checked, because the configuration of 1 PCI switch port is not readable",
	} {
		// ACS is also enabled on the root port 15:01.0 and on the unrelated port 70:00.0.
		h := loadRecordedHost(t, "h100", bus+"0000:15:01.0/config", pciConfigSpaceWithACS(enabled), bus+"0000:70:00.0/config", pciConfigSpaceWithACS(enabled),
			bus+"0000:16:00.0/config", pciConfigSpaceWithACS(0), bus+"0000:17:00.0/config", config)
		link, target := h.rootedPath(bus+"0000:19:00.0"), h.rootedPath("sys/devices/pci0000:15/0000:15:01.0/0000:16:00.0/0000:17:00.0/0000:19:00.0")
		if err := errors.Join(os.MkdirAll(filepath.Dir(target), 0o755), os.Rename(link, target), os.Symlink(target, link)); err != nil {
			t.Fatal(err)
		}
		checkNamedFindingsEqual(t, h, "PCI ACS", want)
	}
}

func TestRemoveIPCFollowsLogindConfiguration(t *testing.T) {
	const main, dropIn = "etc/systemd/logind.conf", "etc/systemd/logind.conf.d/50-ipc.conf"
	const warning = "warning when user train logs out, systemd-logind deletes that user's files in /dev/shm, which breaks NCCL and data loaders in running tasks"
	for _, c := range []struct {
		name   string
		change []string
		want   string
	}{
		{"default", []string{dropIn, "-"}, warning},
		{"no files", []string{"etc/systemd", "-"}, warning},
		{"distribution's default", []string{dropIn, "-", main, "#RemoveIPC=no"}, ""},
		{"main file", []string{dropIn, "-", main, "RemoveIPC = off\n#RemoveIPC=yes"}, ""},
		{"later drop-in", []string{"usr/lib/systemd/logind.conf.d/60-ipc.conf", "RemoveIPC=yes"}, warning},
		{"overridden drop-in", []string{"usr/lib/systemd/logind.conf.d/50-ipc.conf", "RemoveIPC=yes"}, ""},
		{"lingering user", []string{dropIn, "-", "var/lib/systemd/linger/train", ""}, ""},
		{"no logind", []string{dropIn, "-", "proc/801", "-"}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			checkNamedFindingsEqual(t, loadRecordedHost(t, "h100", c.change...), "RemoveIPC", c.want)
		})
	}
	h := loadRecordedHost(t, "h100", dropIn, "-")
	stubHostLookups(t, &h, "me root 0 0\nuser train 998 998")
	checkNamedFindingsEqual(t, h, "RemoveIPC", "")
}

func TestEFANeedsItsNCCLPlugin(t *testing.T) {
	const uevent = "sys/class/infiniband/mlx5_3/device/uevent"
	checkNamedFindingsEqual(t, loadRecordedHost(t, "h100"), "EFA", "")
	checkNamedFindingsEqual(t, loadRecordedHost(t, "h100", uevent, "DRIVER=efa"), "EFA",
		"warning the host has an Elastic Fabric Adapter but no aws-ofi-nccl plugin, so NCCL communicates over TCP")
	checkNamedFindingsEqual(t, loadRecordedHost(t, "h100", uevent, "DRIVER=efa", "opt/amazon/ofi-nccl/lib/libnccl-net.so", "ELF"), "EFA", "")
}

func TestEFAPluginMustLoadInTrialTask(t *testing.T) {
	const (
		message = "a task cannot load the aws-ofi-nccl plugin, so NCCL communicates over TCP: not found"
		flag    = "start the agent with --task-env LD_LIBRARY_PATH="
		others  = "; if the plugin needs other libraries, add their directories to LD_LIBRARY_PATH"
	)
	failed := Trial{PluginErr: errors.New("not found")}
	for _, c := range []struct {
		file  string
		trial Trial
		want  Finding
	}{
		{"opt/aws-ofi-nccl/lib/libnccl-net.so", failed, Finding{"EFA", Warning, message, flag + "/opt/aws-ofi-nccl/lib" + others}},
		{"opt/amazon/ofi-nccl/lib64/libnccl-net-ofi.so", failed, Finding{"EFA", Warning, message, flag + "/opt/amazon/ofi-nccl/lib64 --task-env NCCL_NET_PLUGIN=ofi" + others}},
		{"srv/lib/libnccl-net.so", Trial{Plugin: "libnccl-net.so"}, Finding{"EFA", OK, "a task loaded the NCCL plugin libnccl-net.so", ""}},
	} {
		h := loadRecordedHost(t, "h100", "sys/class/infiniband/mlx5_3/device/uevent", "DRIVER=efa", c.file, "ELF")
		s := defaultAgentSettings("train")
		facts := h.CollectFacts(t.Context(), s)
		facts.Trial = &c.trial
		got := slices.DeleteFunc(Evaluate(s, facts), func(f Finding) bool { return f.Name != "EFA" })
		if len(got) != 1 || got[0] != c.want {
			t.Errorf("with the plugin %s, the findings are\n%v, want\n%v", c.file, got, c.want)
		}
	}
}
