package cgroup

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// This file blocks traffic between the tasks of an isolated queue and other tasks on the same host.
// Only the cgroups of isolated tasks have the filter. For each TCP SYN and UDP datagram on the
// loopback device, the filter looks up the socket at the other end, and then looks up that socket's
// cgroup in the queue table. A socket without an entry belongs to the host, and is allowed.

// IsolateQueue attaches the queue filter to the cgroup, which must be a task's cgroup. The caller
// should call release when the task has ended.
func (g *Group) IsolateQueue(tag QueueTag) (release func(), err error) {
	dir := g.openV2Dir()
	if dir == nil {
		return nil, errors.New("the task has no cgroup v2")
	}
	defer dir.Close()
	table, err := openQueueTable()
	if err != nil {
		return nil, fmt.Errorf("cannot open the BPF map for queue isolation: %w", err)
	}
	defer table.close()
	allTasks := filepath.Dir(filepath.Dir(g.Dir))
	if err := table.setTag(allTasks, 0); err != nil {
		return nil, fmt.Errorf("cannot write the BPF map for queue isolation: %w", err)
	}
	if err := table.setTag(g.Dir, tag); err != nil {
		return nil, fmt.Errorf("cannot write the BPF map for queue isolation: %w", err)
	}
	for _, direction := range trafficDirections {
		fd, err := loadBPFProgram(unix.BPF_PROG_TYPE_CGROUP_SKB, direction, buildQueueFilter(table, tag, direction == unix.BPF_CGROUP_INET_INGRESS))
		if err != nil {
			return nil, fmt.Errorf("cannot load the BPF filter for queue isolation: %w", err)
		}
		_, err = bpfSyscall(unix.BPF_PROG_ATTACH, &bpfProgAttachAttr{target: uint32(dir.Fd()), program: uint32(fd), kind: direction, flags: unix.BPF_F_ALLOW_MULTI})
		unix.Close(fd)
		if err != nil {
			return nil, fmt.Errorf("cannot attach the BPF filter for queue isolation: %w", err)
		}
	}
	return removeFromQueueTable(g.Dir), nil
}

// CanIsolateQueues reports whether IsolateQueue works for tasks below the cgroup base. It requires
// root and Linux 5.8.
func (h Hierarchies) CanIsolateQueues(base string) bool {
	g := Create(h, path.Join(base, fmt.Sprintf("probe-%x", rand.Uint64()), "queues")) // agents can share a host
	defer g.Remove()
	release, err := g.IsolateQueue(1)
	if err == nil {
		release()
	}
	return err == nil
}

const (
	helperLoadBytes      = 26  // bpf_skb_load_bytes
	helperLookupTCP      = 84  // bpf_sk_lookup_tcp
	helperLookupUDP      = 85  // bpf_sk_lookup_udp
	helperReleaseSocket  = 86  // bpf_sk_release
	helperAncestorCgroup = 129 // bpf_sk_ancestor_cgroup_id

	// Offsets in struct __sk_buff.
	skbProtocolOffset, skbIngressDeviceOffset, skbDeviceOffset = 16, 36, 40

	loopbackIndex  = 1      // carries all traffic between local addresses
	etherTypeIPv4  = 0x0008 // in network byte order, as read by a little-endian CPU
	tcpFlagsOffset = 13
	tcpSYN, tcpACK = 0x02, 0x10
	maxCgroupDepth = 24

	// Positions on the BPF stack.
	scratchStackOffset, tupleStackOffset = -8, -48

	opLoad8         = unix.BPF_LDX | unix.BPF_B | unix.BPF_MEM
	opLoad64        = unix.BPF_LDX | unix.BPF_DW | unix.BPF_MEM
	opStore64       = unix.BPF_STX | unix.BPF_DW | unix.BPF_MEM
	opLoadImm64     = opLoadMap
	opShiftLeftImm  = unix.BPF_ALU64 | unix.BPF_LSH | unix.BPF_K
	opAddReg        = unix.BPF_ALU64 | unix.BPF_ADD | unix.BPF_X
	opJump          = unix.BPF_JMP | unix.BPF_JA
	opJumpEqualReg  = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_X
	ipv6HeaderBytes = 40
)

// ipLayout gives the positions of the fields in an IP header. The destination follows the source.
type ipLayout struct {
	name                           string
	protocol, source, addressBytes int32
	icmp                           int32 // protocol number
}

var (
	ipv4Layout = ipLayout{"ipv4", 9, 12, 4, unix.IPPROTO_ICMP}
	ipv6Layout = ipLayout{"ipv6", 6, 8, 16, unix.IPPROTO_ICMPV6}
)

// buildQueueFilter generates the filter for one direction. The program keeps the packet in r6, the
// protocol and later the peer's socket in r7, and the length of the IP header in r8.
func buildQueueFilter(table queueTable, tag QueueTag, ingress bool) []bpfInstruction {
	device, withoutPeer := int16(skbDeviceOffset), "allow" // the kernel rejects a packet to a closed port
	if ingress {
		device, withoutPeer = skbIngressDeviceOffset, "drop"
	}
	var p assembler
	p.emit(opMovReg, 0x16, 0, 0)
	p.emit(opLoad32, 0x62, device, 0)
	p.jump(opJumpNotEqualImm, 0x02, loopbackIndex, "allow")
	p.emit(opLoad32, 0x62, skbProtocolOffset, 0)
	p.jump(opJumpNotEqualImm, 0x02, etherTypeIPv4, ipv6Layout.name)
	emitPeerLookup(&p, ipv4Layout, ingress)
	emitPeerLookup(&p, ipv6Layout, ingress)

	p.label("peer")
	p.jump(opJumpEqualImm, 0x00, 0, withoutPeer)
	p.emit(opMovReg, 0x07, 0, 0)
	for level := int32(maxCgroupDepth); level > 0; level-- { // the nearest entry decides
		emitAncestorID(&p, helperAncestorCgroup, level)
		emitQueueLookup(&p, table)
		p.jump(opJumpNotEqualImm, 0x00, 0, "task")
	}
	p.emit(opMovReg, 0x71, 0, 0)
	p.emit(opCall, 0, 0, helperReleaseSocket)
	p.jump(opJump, 0, 0, "allow")

	p.label("task")
	p.emit(opLoad64, 0x08, 0, 0)
	p.emit(opMovReg, 0x71, 0, 0)
	p.emit(opCall, 0, 0, helperReleaseSocket)
	p.emit(opLoadImm64, 0x02, 0, int32(tag))
	p.emit(0, 0, 0, int32(tag>>32))
	p.jump(opJumpEqualReg, 0x28, 0, "allow")
	emitVerdicts(&p)
	return p.link()
}

// emitAncestorID emits code that sets r0 to the ID of the cgroup at level above the socket or packet in r7.
func emitAncestorID(p *assembler, helper, level int32) {
	p.emit(opMovReg, 0x71, 0, 0)
	p.emit(opMovImm, 0x02, 0, level)
	p.emit(opCall, 0, 0, helper)
}

// emitQueueLookup emits code that replaces the cgroup ID in r0 with a pointer to the cgroup's tag, or with null.
func emitQueueLookup(p *assembler, table queueTable) {
	p.emit(opStore64, 0x0a, scratchStackOffset, 0)
	p.emit(opLoadMap, unix.BPF_PSEUDO_MAP_FD<<4|0x01, 0, int32(table))
	p.emit(0, 0, 0, 0)
	p.stackAddress(0x02, scratchStackOffset)
	p.emit(opCall, 0, 0, helperMapLookup)
}

// emitVerdicts ends a filter with the labels "drop" and "allow".
func emitVerdicts(p *assembler) {
	p.label("drop")
	p.emit(opMovImm, 0x00, 0, 0)
	p.emit(opExit, 0, 0, 0)
	p.label("allow")
	p.emit(opMovImm, 0x00, 0, 1)
	p.emit(opExit, 0, 0, 0)
}

// emitPeerLookup emits code that jumps to "peer" with the socket at the other end in r0, which may
// be null. ICMP and the TCP segments after the SYN are allowed. Other protocols and IPv6 extension
// headers are dropped.
func emitPeerLookup(p *assembler, ip ipLayout, ingress bool) {
	// load copies bytes from the IP header, or from the TCP or UDP header, to the stack.
	load := func(afterIP bool, from, to, bytes int32) {
		p.emit(opMovReg, 0x61, 0, 0)
		p.emit(opMovImm, 0x02, 0, from)
		if afterIP {
			p.emit(opAddReg, 0x82, 0, 0)
		}
		p.stackAddress(0x03, to)
		p.emit(opMovImm, 0x04, 0, bytes)
		p.emit(opCall, 0, 0, helperLoadBytes)
		p.jump(opJumpNotEqualImm, 0x00, 0, "drop")
	}
	loadByte := func(afterIP bool, from int32, register uint8) {
		load(afterIP, from, scratchStackOffset, 1)
		p.emit(opLoad8, 0xa0|register, scratchStackOffset, 0)
	}
	lookUp := func(helper int32) {
		// A lookup finds the receiver of a tuple, so the reversed tuple finds the sender.
		for i := range int32(2) {
			slot := i
			if ingress {
				slot = 1 - i
			}
			load(false, ip.source+i*ip.addressBytes, tupleStackOffset+slot*ip.addressBytes, ip.addressBytes)
			load(true, 2*i, tupleStackOffset+2*ip.addressBytes+2*slot, 2)
		}
		p.emit(opMovReg, 0x61, 0, 0)
		p.stackAddress(0x02, tupleStackOffset)
		p.emit(opMovImm, 0x03, 0, 2*ip.addressBytes+4)
		p.emit(opMovImm, 0x04, 0, -1) // the packet's network namespace
		p.emit(opMovImm, 0x05, 0, 0)
		p.emit(opCall, 0, 0, helper)
		p.jump(opJump, 0, 0, "peer")
	}
	p.label(ip.name)
	if ip == ipv4Layout {
		loadByte(false, 0, 0x08)
		p.emit(opAndImm, 0x08, 0, 0x0f)
		p.emit(opShiftLeftImm, 0x08, 0, 2)
	} else {
		p.emit(opMovImm, 0x08, 0, ipv6HeaderBytes)
	}
	loadByte(false, ip.protocol, 0x07)
	p.jump(opJumpEqualImm, 0x07, ip.icmp, "allow")
	p.jump(opJumpEqualImm, 0x07, unix.IPPROTO_UDP, ip.name+" udp")
	p.jump(opJumpNotEqualImm, 0x07, unix.IPPROTO_TCP, "drop")
	loadByte(true, tcpFlagsOffset, 0x02)
	p.emit(opAndImm, 0x02, 0, tcpSYN|tcpACK)
	p.jump(opJumpNotEqualImm, 0x02, tcpSYN, "allow")
	lookUp(helperLookupTCP)
	p.label(ip.name + " udp")
	lookUp(helperLookupUDP)
}
