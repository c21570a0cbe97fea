package hostcheck

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
)

// verbsProviders maps the kernel driver of an adapter to the name of its libibverbs provider.
var verbsProviders = map[string]string{
	"mlx4_core": "mlx4", "mlx5_core": "mlx5", "efa": "efa", "bnxt_en": "bnxt_re", "ice": "irdma", "i40e": "irdma", "hfi1": "hfi1verbs",
}

// ofiPluginPatterns matches the plugin where the EFA installer and AWS's machine images put it.
var ofiPluginPatterns = []string{"/opt/amazon/ofi-nccl/lib*/libnccl-net*.so", "/opt/amazon/ofi-nccl/lib/*/libnccl-net*.so", "/opt/aws-ofi-nccl/lib*/libnccl-net*.so"}

// readInfiniBand describes the RDMA adapters and the software that user needs to use them. It omits
// the adapters at the PCI addresses in switchManagers, which do not connect to other hosts.
func (h Host) readInfiniBand(user User, switchManagers []string) InfiniBandFacts {
	ib := InfiniBandFacts{PeerMem: h.exists("/sys/module/nvidia_peermem"), Library: h.hasLibrary("libibverbs.so.1")}
	deviceFiles := map[string]string{} // by adapter name
	for _, dir := range h.glob("/sys/class/infiniband_verbs/uverbs*") {
		deviceFiles[h.readText(dir+"/ibdev")] = "/dev/infiniband/" + filepath.Base(dir)
	}
	for _, dir := range h.glob("/sys/class/infiniband/*") {
		name, info := filepath.Base(dir), h.readUevent(dir+"/device/uevent")
		if slices.Contains(switchManagers, info["PCI_SLOT_NAME"]) {
			continue
		}
		ib.Adapters++
		if info["DRIVER"] == "efa" && !ib.EFA {
			ib.EFA, ib.OFIPlugin = true, h.hasLibrary("libnccl-net*.so") || len(h.glob(ofiPluginPatterns...)) > 0
		}
		active := 0
		for _, state := range h.glob(dir + "/ports/*/state") {
			if strings.Contains(h.readText(state), "ACTIVE") {
				active++
			}
		}
		if active == 0 {
			continue // NCCL ignores the adapter
		}
		ib.Active += active
		ib.ActiveAdapters = append(ib.ActiveAdapters, name)
		if address := info["PCI_SLOT_NAME"]; address != "" {
			ib.Addresses = append(ib.Addresses, address)
		}
		// For an unknown driver, any provider is accepted.
		if provider := "lib" + cmp.Or(verbsProviders[info["DRIVER"]], "*") + "-rdmav*.so"; !h.hasLibrary(provider) && !h.hasLibrary("libibverbs/"+provider) {
			ib.WithoutProvider = append(ib.WithoutProvider, name)
		}
		switch file := h.Stat(deviceFiles[name]); {
		case !file.Exists:
			ib.WithoutDeviceFile = append(ib.WithoutDeviceFile, name)
		case !file.allows(user, 6):
			ib.DeniedFiles = append(ib.DeniedFiles, deviceFiles[name])
		}
	}
	return ib
}

// hasLibrary reports whether a file in one of the system's library directories matches pattern.
func (h Host) hasLibrary(pattern string) bool {
	return slices.ContainsFunc(slices.Concat(libraryDirs, []string{"/usr/local/lib", "/usr/local/lib64"}), func(dir string) bool {
		return len(h.glob(dir+"/"+pattern)) > 0
	})
}
