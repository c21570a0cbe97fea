package cgroup

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// This file blocks direct connections to the private ports of a replica. The filter inspects only the
// packets for listening TCP sockets, so an established connection pays for a few instructions.

// PortRules lists the clients that may connect to a cgroup's private ports. The cgroup's own processes
// and the host's processes outside all tasks always may.
type PortRules struct {
	Ports      []int        `json:"ports"`
	Hosts      []netip.Addr `json:"hosts,omitempty"`
	LocalTasks bool         `json:"local_tasks,omitempty"` // admit all tasks on this host
}

const (
	skbSocketOffset                     = 168    // in struct __sk_buff
	socketPortOffset, socketStateOffset = 44, 72 // in struct bpf_sock; the port is in host byte order
)

// ProtectPorts attaches the port filter to the v2 cgroup with the name target. task is the name of any
// task's cgroup, from which ProtectPorts derives the cgroup of all tasks.
func (h Hierarchies) ProtectPorts(target, task string, rules PortRules) error {
	if h.Unified == "" {
		return errors.New("the host has no cgroup v2")
	}
	queues, err := openQueueTable()
	if err != nil {
		return fmt.Errorf("cannot open the BPF map of tasks: %w", err)
	}
	defer queues.close()
	if err := queues.setTag(filepath.Join(h.Unified, filepath.Dir(filepath.Dir(task))), 0); err != nil {
		return fmt.Errorf("cannot write the BPF map of tasks: %w", err)
	}
	var allowed []netip.AddrPort
	for _, host := range rules.Hosts {
		allowed = append(allowed, netip.AddrPortFrom(host, 0))
	}
	hosts, err := createHostTable(allowed)
	if err != nil {
		return err
	}
	defer unix.Close(hosts)
	path := filepath.Join(h.Unified, target)
	id, err := groupID(path)
	if err != nil {
		return fmt.Errorf("cannot find cgroup %s: %w", target, err)
	}
	dir, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("cannot open cgroup %s: %w", target, err)
	}
	defer unix.Close(dir)
	program, err := loadBPFProgram(unix.BPF_PROG_TYPE_CGROUP_SKB, unix.BPF_CGROUP_INET_INGRESS, buildPortFilter(rules, id, queues, hosts))
	if err != nil {
		return fmt.Errorf("cannot load the BPF port filter: %w", err)
	}
	defer unix.Close(program)
	attach := bpfProgAttachAttr{target: uint32(dir), program: uint32(program), kind: unix.BPF_CGROUP_INET_INGRESS}
	attach.flags = unix.BPF_F_ALLOW_MULTI
	if _, err := bpfSyscall(unix.BPF_PROG_ATTACH, &attach); err != nil {
		return fmt.Errorf("cannot attach the BPF port filter: %w", err)
	}
	return nil
}

// buildPortFilter generates the filter for the cgroup with the ID own. rules.Ports must not be empty. The
// program keeps the packet in r6.
func buildPortFilter(rules PortRules, own uint64, queues queueTable, hosts int) []bpfInstruction {
	var p assembler
	p.emit(opMovReg, 0x16, 0, 0)
	p.emit(opLoad64, 0x61, skbSocketOffset, 0)
	p.jump(opJumpEqualImm, 0x01, 0, "allow")
	p.emit(opLoad32, 0x12, socketStateOffset, 0)
	p.jump(opJumpNotEqualImm, 0x02, unix.BPF_TCP_LISTEN, "allow")
	p.emit(opLoad32, 0x12, socketPortOffset, 0)
	for _, port := range rules.Ports {
		p.jump(opJumpEqualImm, 0x02, int32(port), "private")
	}
	p.jump(opJump, 0, 0, "allow")

	p.label("private")
	p.emit(opLoad32, 0x62, skbIngressDeviceOffset, 0)
	if rules.LocalTasks {
		p.jump(opJumpEqualImm, 0x02, loopbackIndex, "allow")
	} else {
		p.jump(opJumpNotEqualImm, 0x02, loopbackIndex, "remote")
		emitLocalClientCheck(&p, own, queues)
	}
	p.label("remote")
	emitSourceLookup(&p, hosts)
	p.jump(opJumpNotEqualImm, 0x00, 0, "allow")
	emitVerdicts(&p)
	return p.link()
}

// emitLocalClientCheck emits code that jumps to "drop" if the sender is a task outside the cgroup own, and
// otherwise to "allow". The code keeps the sender's socket in r7 and the verdict in r8.
func emitLocalClientCheck(p *assembler, own uint64, queues queueTable) {
	p.emit(opLoad32, 0x62, skbProtocolOffset, 0)
	p.jump(opJumpNotEqualImm, 0x02, etherTypeIPv4, ipv6Layout.name)
	emitPeerLookup(p, ipv4Layout, true)
	emitPeerLookup(p, ipv6Layout, true)

	p.label("peer")
	p.jump(opJumpEqualImm, 0x00, 0, "drop")
	p.emit(opMovReg, 0x07, 0, 0)
	p.emit(opMovImm, 0x08, 0, 1)
	p.emit(opLoadImm64, 0x09, 0, int32(own))
	p.emit(0, 0, 0, int32(own>>32))
	for level := int32(maxCgroupDepth); level > 0; level-- { // the nearest match decides
		emitAncestorID(p, level)
		p.jump(opJumpEqualReg, 0x90, 0, "release")
		emitQueueLookup(p, queues)
		p.jump(opJumpNotEqualImm, 0x00, 0, "task")
	}
	p.jump(opJump, 0, 0, "release")
	p.label("task")
	p.emit(opMovImm, 0x08, 0, 0)
	p.label("release")
	p.emit(opMovReg, 0x71, 0, 0)
	p.emit(opCall, 0, 0, helperReleaseSocket)
	p.jump(opJumpEqualImm, 0x08, 0, "drop")
	p.jump(opJump, 0, 0, "allow")
}

// emitSourceLookup emits code that looks up the packet's source in a map from createHostTable. The result
// in r0 is null if the map lacks the source.
func emitSourceLookup(p *assembler, hosts int) {
	const addressEnd = hostKeyStackOffset + 4*ipv6Words
	loadSource := func(ip ipLayout) {
		p.emit(opMovReg, 0x61, 0, 0)
		p.emit(opMovImm, 0x02, 0, ip.source)
		p.stackAddress(0x03, addressEnd-ip.addressBytes)
		p.emit(opMovImm, 0x04, 0, ip.addressBytes)
		p.emit(opCall, 0, 0, helperLoadBytes)
		p.jump(opJumpNotEqualImm, 0x00, 0, "drop")
	}
	for i, word := range []int32{0, 0, ipv4MappedPrefix, 0, 0} {
		p.emit(opMov32Imm, 0x02, 0, word)
		p.emit(opStore32, 0x2a, hostKeyStackOffset+4*int16(i), 0)
	}
	p.emit(opLoad32, 0x62, skbProtocolOffset, 0)
	p.jump(opJumpNotEqualImm, 0x02, etherTypeIPv4, "ipv6 source")
	loadSource(ipv4Layout)
	p.jump(opJump, 0, 0, "source")
	p.label("ipv6 source")
	loadSource(ipv6Layout)
	p.label("source")
	p.emit(opLoadMap, unix.BPF_PSEUDO_MAP_FD<<4|0x01, 0, int32(hosts))
	p.emit(0, 0, 0, 0)
	p.stackAddress(0x02, hostKeyStackOffset)
	p.emit(opCall, 0, 0, helperMapLookup)
}
