package cgroup

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	helperMapLookup    = 1 // bpf_map_lookup_elem
	hostKeyBytes       = 20
	hostKeyStackOffset = -hostKeyBytes // position of the map key on the BPF stack

	opOrReg           = unix.BPF_ALU64 | unix.BPF_OR | unix.BPF_X
	opMov32Imm        = unix.BPF_ALU | unix.BPF_MOV | unix.BPF_K // no sign extension
	opAddImm          = unix.BPF_ALU64 | unix.BPF_ADD | unix.BPF_K
	opStore32         = unix.BPF_STX | unix.BPF_W | unix.BPF_MEM
	opJumpNotEqualReg = unix.BPF_JMP | unix.BPF_JNE | unix.BPF_X
	opJumpEqualImm    = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
)

// Offsets of the destination address and port in struct bpf_sock_addr. The fields are in network
// byte order.
const (
	sockAddrIP4Offset, sockAddrIP6Offset, sockAddrPortOffset = 4, 8, 24
	ipv6Words                                                = 4 // 32-bit words in an IPv6 address
)

// maxAllowedHosts limits the size of an egress allowlist.
const maxAllowedHosts = 1 << 16

// hostKey is the key of the BPF map of allowed hosts. IPv4 addresses are stored in IPv4-mapped
// form, because an IPv6 socket can also reach IPv4 hosts.
type hostKey struct {
	address [16]byte
	port    [4]byte // two bytes in network byte order, then padding; 0 means any port
}

// egressHooks are the BPF attach points at which a socket specifies a destination: connect, and
// sending without a connection.
var egressHooks = []struct {
	kind uint32
	ip6  bool
}{{unix.BPF_CGROUP_INET4_CONNECT, false}, {unix.BPF_CGROUP_INET6_CONNECT, true}, {unix.BPF_CGROUP_UDP4_SENDMSG, false}, {unix.BPF_CGROUP_UDP6_SENDMSG, true}}

// canLoadEgressFilter reports whether this process can load the egress filter programs, which need
// Linux 4.18.
func canLoadEgressFilter() bool {
	for _, h := range egressHooks {
		fd, err := loadBPFProgram(unix.BPF_PROG_TYPE_CGROUP_SOCK_ADDR, h.kind, []bpfInstruction{{opMovImm, 0x00, 0, 1}, {opExit, 0, 0, 0}})
		if err != nil {
			return false
		}
		unix.Close(fd)
	}
	return true
}

// An EgressFilter restricts the sockets of a cgroup to loopback and a list of hosts. Other
// destinations fail with EPERM. Inbound connections, their replies and established connections are
// not affected. An EgressFilter is not safe for concurrent use.
type EgressFilter struct {
	group    *os.File // the cgroup's directory
	programs []int    // file descriptors of the attached programs, in the order of egressHooks
}

// Allow replaces the list of hosts. A host with port 0 is allowed on all ports. If Allow fails, the
// previous list stays in effect.
//
// Allow attaches new programs before it detaches the previous programs. A destination must pass all
// attached programs, so the hosts that are in both lists stay reachable, and no other host is.
func (f *EgressFilter) Allow(hosts []netip.AddrPort) error {
	table, err := createHostTable(hosts)
	if err != nil {
		return err
	}
	defer unix.Close(table)
	var programs []int
	for _, h := range egressHooks {
		fd, err := loadBPFProgram(unix.BPF_PROG_TYPE_CGROUP_SOCK_ADDR, h.kind, buildEgressFilter(table, h.ip6))
		if err != nil {
			return errors.Join(fmt.Errorf("cannot load the BPF egress filter: %w", err), f.detach(programs))
		}
		_, err = bpfSyscall(unix.BPF_PROG_ATTACH, &bpfProgAttachAttr{target: uint32(f.group.Fd()), program: uint32(fd), kind: h.kind, flags: unix.BPF_F_ALLOW_MULTI})
		if err != nil {
			_ = unix.Close(fd)
			return errors.Join(fmt.Errorf("cannot attach the BPF egress filter: %w", err), f.detach(programs))
		}
		programs = append(programs, fd)
	}
	previous := f.programs
	f.programs = programs
	return f.detach(previous)
}

// detach removes programs from the cgroup and closes them.
func (f *EgressFilter) detach(programs []int) error {
	var failure error
	for i, fd := range programs {
		_, err := bpfSyscall(unix.BPF_PROG_DETACH, &bpfProgAttachAttr{target: uint32(f.group.Fd()), program: uint32(fd), kind: egressHooks[i].kind})
		if err != nil {
			failure = fmt.Errorf("cannot detach the BPF egress filter: %w", err)
		}
		_ = unix.Close(fd)
	}
	return failure
}

// Close releases the filter's file descriptors. The last list stays in effect as long as the cgroup
// exists.
func (f *EgressFilter) Close() {
	for _, fd := range f.programs {
		_ = unix.Close(fd)
	}
	_ = f.group.Close()
}

// createHostTable returns the file descriptor of a BPF map that has hosts and the local addresses.
func createHostTable(hosts []netip.AddrPort) (int, error) {
	if len(hosts) > maxAllowedHosts {
		return -1, fmt.Errorf("the network allowlist has %d hosts; the limit is %d", len(hosts), maxAllowedHosts)
	}
	hosts = append([]netip.AddrPort{netip.AddrPortFrom(netip.IPv6Loopback(), 0), netip.AddrPortFrom(netip.IPv6Unspecified(), 0),
		netip.AddrPortFrom(netip.IPv4Unspecified(), 0)}, hosts...) // an unspecified destination means the local host
	table, err := bpfSyscall(unix.BPF_MAP_CREATE, &struct{ kind, key, value, entries, _ uint32 }{unix.BPF_MAP_TYPE_HASH, hostKeyBytes, 4, uint32(len(hosts)), 0})
	if err != nil {
		return -1, fmt.Errorf("cannot create the BPF map of allowed hosts: %w", err)
	}
	for _, h := range hosts {
		key, value := hostKey{address: h.Addr().As16(), port: [4]byte{byte(h.Port() >> 8), byte(h.Port())}}, uint32(1)
		_, err := bpfSyscall(unix.BPF_MAP_UPDATE_ELEM, &bpfMapElemAttr{table: uint32(table), key: uint64(uintptr(unsafe.Pointer(&key))), value: uint64(uintptr(unsafe.Pointer(&value)))})
		runtime.KeepAlive(&key)
		runtime.KeepAlive(&value)
		if err != nil {
			_ = unix.Close(table)
			return -1, fmt.Errorf("cannot write the BPF map of allowed hosts: %w", err)
		}
	}
	return table, nil
}

// buildEgressFilter generates a program that returns 1 if the destination is in 127.0.0.0/8 or in
// the map table.
func buildEgressFilter(table int, ip6 bool) []bpfInstruction {
	p := []bpfInstruction{{opMovReg, 0x16, 0, 0}}
	if ip6 {
		for i := range int16(ipv6Words) {
			p = append(p, bpfInstruction{opLoad32, 0x62, sockAddrIP6Offset + 4*i, 0}, bpfInstruction{opStore32, 0x2a, hostKeyStackOffset + 4*i, 0})
		}
	} else {
		p = append(p, bpfInstruction{opMovImm, 0x02, 0, 0}, bpfInstruction{opStore32, 0x2a, hostKeyStackOffset, 0}, bpfInstruction{opStore32, 0x2a, hostKeyStackOffset + 4, 0},
			bpfInstruction{opMov32Imm, 0x02, 0, ipv4MappedPrefix}, bpfInstruction{opStore32, 0x2a, hostKeyStackOffset + 8, 0},
			bpfInstruction{opLoad32, 0x62, sockAddrIP4Offset, 0}, bpfInstruction{opStore32, 0x2a, hostKeyStackOffset + 12, 0})
	}
	p = append(p,
		bpfInstruction{opLoad32, 0xa2, hostKeyStackOffset, 0}, bpfInstruction{opLoad32, 0xa3, hostKeyStackOffset + 4, 0}, bpfInstruction{opOrReg, 0x32, 0, 0}, bpfInstruction{opJumpNotEqualImm, 0x02, 8, 0},
		bpfInstruction{opLoad32, 0xa2, hostKeyStackOffset + 8, 0}, bpfInstruction{opMov32Imm, 0x03, 0, ipv4MappedPrefix}, bpfInstruction{opJumpNotEqualReg, 0x32, 5, 0},
		bpfInstruction{opLoad32, 0xa2, hostKeyStackOffset + 12, 0}, bpfInstruction{opAndImm, 0x02, 0, 0xff}, bpfInstruction{opJumpNotEqualImm, 0x02, 2, 127},
		bpfInstruction{opMovImm, 0x00, 0, 1}, bpfInstruction{opExit, 0, 0, 0})
	lookup := []bpfInstruction{{opStore32, 0x2a, hostKeyStackOffset + 16, 0}, {opLoadMap, unix.BPF_PSEUDO_MAP_FD<<4 | 0x01, 0, int32(table)}, {},
		{opMovReg, 0xa2, 0, 0}, {opAddImm, 0x02, 0, hostKeyStackOffset}, {opCall, 0, 0, helperMapLookup}, {opJumpEqualImm, 0x00, 2, 0}, {opMovImm, 0x00, 0, 1}, {opExit, 0, 0, 0}}
	p = append(append(p, bpfInstruction{opMovImm, 0x02, 0, 0}), lookup...)
	p = append(append(p, bpfInstruction{opLoad32, 0x62, sockAddrPortOffset, 0}), lookup...)
	return append(p, bpfInstruction{opMovImm, 0x00, 0, 0}, bpfInstruction{opExit, 0, 0, 0})
}

// ipv4MappedPrefix is the third 32-bit word of the IPv4-mapped prefix ::ffff:0:0, as read by a
// little-endian CPU.
const ipv4MappedPrefix = -0x10000

// NewEgressFilter returns a filter for the cgroup, which has no effect until Allow is called.
func (g *Group) NewEgressFilter() (*EgressFilter, error) {
	dir := g.openV2Dir()
	if dir == nil {
		return nil, errors.New("the task has no cgroup v2 on this host")
	}
	return &EgressFilter{group: dir}, nil
}

// CanRestrictEgress reports whether an egress allowlist can be enforced for tasks below the cgroup
// base.
func (h Hierarchies) CanRestrictEgress(base string) bool {
	g := Create(h, path.Join(base, "probe", "network"))
	defer g.Remove()
	return g.Dir != "" && canLoadEgressFilter()
}
