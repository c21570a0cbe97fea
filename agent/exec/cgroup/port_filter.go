package cgroup

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// This file blocks direct connections to the private ports of a replica. The ingress filter protects the
// ports of a local rank. That filter knows only the host of a remote client, so a second filter keeps this
// host's other tasks away from the remote ranks. An established connection pays for a few instructions.

// PortRules lists the clients that may connect to a rank's private ports. The attempt's local ranks
// and the host's processes outside all tasks always may.
type PortRules struct {
	Attempt     uint64           `json:"attempt"` // a hash that identifies the replica's attempt
	Ports       []int            `json:"ports"`
	Hosts       []netip.Addr     `json:"hosts,omitempty"`
	RemotePorts []netip.AddrPort `json:"remote_ports,omitempty"` // the private ports of the ranks on Hosts
}

const (
	helperPacketAncestorCgroup = 83  // bpf_skb_ancestor_cgroup_id
	skbSocketOffset            = 168 // in struct __sk_buff

	// Offsets in struct bpf_sock. Only the remote port is in network byte order.
	socketPortOffset       = 44
	socketRemotePortOffset = 48
	socketStateOffset      = 72

	opXorReg = unix.BPF_ALU64 | unix.BPF_XOR | unix.BPF_X
)

// A PortFilter enforces the PortRules of one rank. It is not safe for concurrent use.
type PortFilter struct {
	root      string // the v2 mount point
	rules     PortRules
	queues    queueTable
	memberKey uint64 // the rank's entry in queues; 0 before Protect
	// The BPF links to the root cgroup, or -1. The kernel detaches a link when this process exits.
	egressLink, ingressLink int
}

// NewPortFilter blocks the connections from other attempts' tasks to rules.RemotePorts. task is the name of any
// task's cgroup, from which NewPortFilter derives the cgroup of all tasks. The caller must close the filter.
func (h Hierarchies) NewPortFilter(task string, rules PortRules) (*PortFilter, error) {
	if h.Unified == "" {
		return nil, errors.New("the host has no cgroup v2")
	}
	queues, err := openQueueTable()
	if err != nil {
		return nil, fmt.Errorf("cannot open the BPF map of tasks: %w", err)
	}
	f := &PortFilter{root: h.Unified, rules: rules, queues: queues, egressLink: -1, ingressLink: -1}
	if err := queues.setTag(filepath.Join(h.Unified, filepath.Dir(filepath.Dir(task))), 0); err != nil {
		f.Close()
		return nil, fmt.Errorf("cannot write the BPF map of tasks: %w", err)
	}
	if len(rules.RemotePorts) == 0 {
		return f, nil
	}
	// Containers are outside the cgroup of all tasks, so the filter needs the root cgroup.
	if f.egressLink, err = f.attach(f.root, unix.BPF_CGROUP_INET_EGRESS); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// ProtectHost protects the private ports in all cgroups until UnprotectHost is called. It serves a rank whose
// cgroup does not exist yet.
func (f *PortFilter) ProtectHost() (err error) {
	if len(f.rules.Ports) > 0 {
		f.ingressLink, err = f.attach(f.root, unix.BPF_CGROUP_INET_INGRESS)
	}
	return err
}

// Protect records the v2 cgroup with the given name as a rank of the attempt, and protects the private
// ports for as long as that cgroup exists.
func (f *PortFilter) Protect(name string) error {
	dir := filepath.Join(f.root, name)
	id, err := groupID(dir)
	if err != nil {
		return fmt.Errorf("cannot find cgroup %s: %w", name, err)
	}
	f.memberKey = id ^ f.rules.Attempt
	if err := f.queues.update(f.memberKey, new(QueueTag)); err != nil {
		return fmt.Errorf("cannot write the BPF map of tasks: %w", err)
	}
	if len(f.rules.Ports) == 0 {
		return nil
	}
	_, err = f.attach(dir, unix.BPF_CGROUP_INET_INGRESS)
	return err
}

// UnprotectHost undoes ProtectHost.
func (f *PortFilter) UnprotectHost() {
	closeFDs([2]int{f.ingressLink, -1})
	f.ingressLink = -1
}

// Close removes everything but the filter of the rank's own cgroup.
func (f *PortFilter) Close() {
	closeFDs([2]int{f.ingressLink, f.egressLink})
	if f.memberKey != 0 {
		_ = f.queues.update(f.memberKey, nil) // IDs are not reused, so a stale entry only takes up space
	}
	f.queues.close()
}

// attach attaches the filter for one direction to the cgroup in dir. For the root cgroup, the result is a
// link that the caller must close. In any other cgroup, the filter lasts as long as the cgroup.
func (f *PortFilter) attach(dir string, direction uint32) (link int, err error) {
	program, err := f.load(direction)
	if err != nil {
		return -1, fmt.Errorf("cannot load the BPF port filter: %w", err)
	}
	defer unix.Close(program)
	group, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("cannot open cgroup %s: %w", dir, err)
	}
	defer unix.Close(group)
	if dir == f.root {
		link, err = bpfSyscall(unix.BPF_LINK_CREATE, &bpfLinkCreateAttr{program: uint32(program), target: uint32(group), kind: direction})
	} else {
		attach := bpfProgAttachAttr{target: uint32(group), program: uint32(program), kind: direction, flags: unix.BPF_F_ALLOW_MULTI}
		_, err = bpfSyscall(unix.BPF_PROG_ATTACH, &attach)
	}
	if errors.Is(err, unix.E2BIG) {
		return -1, errors.New("the kernel's limit of 64 port filters is reached; run fewer ranks of multi-node replicas on each node")
	}
	if err != nil {
		return -1, fmt.Errorf("cannot attach the BPF port filter: %w", err)
	}
	return link, nil
}

// load loads the filter for one direction, and returns its file descriptor.
func (f *PortFilter) load(direction uint32) (int, error) {
	build, entries := buildRemotePortFilter, f.rules.RemotePorts
	if direction == unix.BPF_CGROUP_INET_INGRESS {
		build, entries = buildPortFilter, nil
		for _, host := range f.rules.Hosts {
			entries = append(entries, netip.AddrPortFrom(host, 0))
		}
	}
	hosts, err := createHostTable(entries)
	if err != nil {
		return -1, err
	}
	defer unix.Close(hosts)
	return loadBPFProgram(unix.BPF_PROG_TYPE_CGROUP_SKB, direction, build(f.rules, f.queues, hosts))
}

// buildPortFilter generates the ingress filter. rules.Ports must not be empty. The program keeps the packet
// in r6 and a local client's socket in r7.
func buildPortFilter(rules PortRules, queues queueTable, hosts int) []bpfInstruction {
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
	p.jump(opJumpNotEqualImm, 0x02, loopbackIndex, "remote")
	p.emit(opLoad32, 0x62, skbProtocolOffset, 0)
	p.jump(opJumpNotEqualImm, 0x02, etherTypeIPv4, ipv6Layout.name)
	emitPeerLookup(&p, ipv4Layout, true)
	emitPeerLookup(&p, ipv6Layout, true)

	p.label("peer")
	p.jump(opJumpEqualImm, 0x00, 0, "drop")
	p.emit(opMovReg, 0x07, 0, 0)
	emitClientCheck(&p, helperAncestorCgroup, rules.Attempt, queues)
	p.emit(opMovReg, 0x71, 0, 0)
	p.emit(opCall, 0, 0, helperReleaseSocket)
	p.jump(opJumpEqualImm, 0x08, 0, "drop")
	p.jump(opJump, 0, 0, "allow")

	p.label("remote")
	p.emit(opMovImm, 0x08, 0, 0)
	emitHostLookup(&p, hosts, true)
	p.jump(opJumpNotEqualImm, 0x00, 0, "allow")
	emitVerdicts(&p)
	return p.link()
}

// buildRemotePortFilter generates the egress filter. The filter drops a SYN instead of failing the connect call,
// because another job can get the port of a remote rank that ends first. The program keeps the packet in r6.
func buildRemotePortFilter(rules PortRules, queues queueTable, remotePorts int) []bpfInstruction {
	var p assembler
	p.emit(opMovReg, 0x16, 0, 0)
	p.emit(opLoad64, 0x61, skbSocketOffset, 0)
	p.jump(opJumpEqualImm, 0x01, 0, "allow")
	p.emit(opLoad32, 0x12, socketStateOffset, 0)
	p.jump(opJumpNotEqualImm, 0x02, unix.BPF_TCP_SYN_SENT, "allow")
	p.emit(opLoad32, 0x62, skbDeviceOffset, 0)
	p.jump(opJumpEqualImm, 0x02, loopbackIndex, "allow") // the ingress filter decides
	p.emit(opLoad32, 0x18, socketRemotePortOffset, 0)
	emitHostLookup(&p, remotePorts, false)
	p.jump(opJumpEqualImm, 0x00, 0, "allow")
	p.emit(opMovReg, 0x67, 0, 0)
	emitClientCheck(&p, helperPacketAncestorCgroup, rules.Attempt, queues)
	p.jump(opJumpNotEqualImm, 0x08, 0, "allow")
	emitVerdicts(&p)
	return p.link()
}

// emitClientCheck emits code that sets r8 to 0 if the client is a task of another attempt, and otherwise to 1.
// r7 holds the client's socket or packet, for which ancestorHelper returns the cgroups. The code overwrites r9.
func emitClientCheck(p *assembler, ancestorHelper int32, attempt uint64, queues queueTable) {
	p.emit(opMovImm, 0x08, 0, 1)
	for level := int32(maxCgroupDepth); level > 0; level-- { // the nearest match decides
		emitAncestorID(p, ancestorHelper, level)
		p.emit(opMovReg, 0x09, 0, 0)
		p.emit(opLoadImm64, 0x00, 0, int32(attempt))
		p.emit(0, 0, 0, int32(attempt>>32))
		p.emit(opXorReg, 0x90, 0, 0)
		emitQueueLookup(p, queues)
		p.jump(opJumpNotEqualImm, 0x00, 0, "checked")
		p.emit(opMovReg, 0x90, 0, 0)
		emitQueueLookup(p, queues)
		p.jump(opJumpNotEqualImm, 0x00, 0, "other task")
	}
	p.jump(opJump, 0, 0, "checked")
	p.label("other task")
	p.emit(opMovImm, 0x08, 0, 0)
	p.label("checked")
}

// emitHostLookup emits code that looks up the packet's remote address and the port in r8 in a map from
// createHostTable. The result in r0 is null if the map lacks the pair.
func emitHostLookup(p *assembler, hosts int, ingress bool) {
	const addressEnd = hostKeyStackOffset + 4*ipv6Words
	loadAddress := func(ip ipLayout) {
		offset := ip.source
		if !ingress {
			offset += ip.addressBytes
		}
		p.emit(opMovReg, 0x61, 0, 0)
		p.emit(opMovImm, 0x02, 0, offset)
		p.stackAddress(0x03, addressEnd-ip.addressBytes)
		p.emit(opMovImm, 0x04, 0, ip.addressBytes)
		p.emit(opCall, 0, 0, helperLoadBytes)
		p.jump(opJumpNotEqualImm, 0x00, 0, "drop")
	}
	for i, word := range []int32{0, 0, ipv4MappedPrefix} {
		p.emit(opMov32Imm, 0x02, 0, word)
		p.emit(opStore32, 0x2a, hostKeyStackOffset+4*int16(i), 0)
	}
	p.emit(opStore32, 0x8a, addressEnd, 0)
	p.emit(opLoad32, 0x62, skbProtocolOffset, 0)
	p.jump(opJumpNotEqualImm, 0x02, etherTypeIPv4, "ipv6 address")
	loadAddress(ipv4Layout)
	p.jump(opJump, 0, 0, "address")
	p.label("ipv6 address")
	loadAddress(ipv6Layout)
	p.label("address")
	p.emit(opLoadMap, unix.BPF_PSEUDO_MAP_FD<<4|0x01, 0, int32(hosts))
	p.emit(0, 0, 0, 0)
	p.stackAddress(0x02, hostKeyStackOffset)
	p.emit(opCall, 0, 0, helperMapLookup)
}
