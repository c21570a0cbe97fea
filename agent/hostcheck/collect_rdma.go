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

// defaultNCCLPlugin is the network plugin that NCCL loads unless NCCL_NET_PLUGIN is set.
const defaultNCCLPlugin = "libnccl-net.so"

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
			ib.EFA, ib.OFIPlugin = true, h.findOFIPlugin()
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

// findOFIPlugin returns the path of an installed plugin, or "". It prefers the file name that NCCL
// loads by default.
func (h Host) findOFIPlugin() string {
	paths := append(h.glob(ofiPluginPatterns...), h.findLibraries("libnccl-net*.so")...)
	for _, path := range paths {
		if filepath.Base(path) == defaultNCCLPlugin {
			return path
		}
	}
	return cmp.Or(paths...)
}

// hasLibrary reports whether a file in one of the system's library directories matches pattern.
func (h Host) hasLibrary(pattern string) bool { return len(h.findLibraries(pattern)) > 0 }

// findLibraries returns the files in the system's library directories that match pattern.
func (h Host) findLibraries(pattern string) (paths []string) {
	for _, dir := range slices.Concat(libraryDirs, []string{"/usr/local/lib", "/usr/local/lib64"}) {
		paths = append(paths, h.glob(dir+"/"+pattern)...)
	}
	return paths
}
