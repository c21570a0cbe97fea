package hostcheck

import (
	"encoding/binary"
	"path/filepath"
	"slices"
	"strings"
)

// Layout of the PCI Express configuration space, as in Linux's pci_regs.h.
const (
	pciHeaderBytes       = 64    // the part that sysfs shows to users other than root
	extendedCapabilities = 0x100 // offset of the first extended capability
	capabilityACS        = 0x000d
	acsControlOffset     = 6
	acsRedirectBits      = 0x0004 | 0x0008 // P2P request redirect and P2P completion redirect
)

// readACS reads the ACS settings of the PCI switch ports above the GPUs and the active adapters.
// Root ports are omitted, because their traffic reaches the CPU with or without ACS.
func (h Host) readACS(r Facts) (a ACSFacts) {
	endpoints := slices.Clone(r.InfiniBand.Addresses)
	gpus := slices.Concat(r.NVIDIA.GPUs, r.AMD.GPUs)
	for _, g := range gpus {
		endpoints = append(endpoints, g.Address)
	}
	if len(gpus) == 0 || len(endpoints) < 2 {
		return a // there are no peer-to-peer transfers
	}
	var ports []string
	for _, address := range endpoints {
		if bridges := h.bridgesAbove(address); len(bridges) > 1 {
			ports = append(ports, bridges[1:]...)
		}
	}
	slices.Sort(ports)
	for _, port := range slices.Compact(ports) {
		a.Ports++
		switch config := h.readBytes("/sys/bus/pci/devices/" + port + "/config"); {
		case len(config) <= pciHeaderBytes:
			a.Unreadable++
		case acsControl(config)&acsRedirectBits != 0:
			a.Redirecting = append(a.Redirecting, port)
		}
	}
	return a
}

// bridgesAbove returns the addresses of the bridges that lead to a PCI device, root port first.
func (h Host) bridgesAbove(address string) []string {
	path, err := filepath.EvalSymlinks(h.rootedPath("/sys/bus/pci/devices/" + address))
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(strings.Split(filepath.Dir(path), "/"), func(name string) bool { return strings.Count(name, ":") != 2 })
}

// acsControl returns the ACS control register in a configuration space, or 0 if there is none.
func acsControl(config []byte) uint16 {
	at := extendedCapabilities
	for range len(config) / 4 { // the bound ends a list that has a cycle
		if at < extendedCapabilities || at+acsControlOffset+2 > len(config) {
			break
		}
		header := binary.LittleEndian.Uint32(config[at:])
		if header&0xffff == capabilityACS {
			return binary.LittleEndian.Uint16(config[at+acsControlOffset:])
		}
		at = int(header>>20) &^ 3
	}
	return 0
}
