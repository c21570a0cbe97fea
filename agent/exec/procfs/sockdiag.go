package procfs

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file queries the kernel's sock_diag netlink interface for the TCP sockets of this network
// namespace. The query needs no privileges, so it is the fallback when BPF traffic counters are
// unavailable. The byte counts cover only TCP connections that are still open.

const (
	sockDiagByFamily = 20                       // SOCK_DIAG_BY_FAMILY
	inetDiagInfo     = 2                        // INET_DIAG_INFO, the attribute that holds a tcp_info
	tcpListenMask    = 1 << 10                  // state bit for TCP_LISTEN
	tcpAllStatesMask = 1<<12 - 1                // excludes TCP_NEW_SYN_RECV, which are requests rather than full sockets
	diagBufferBytes  = 64 << 10                 // the kernel sends at most half of this size at a time
	diagRequestSize  = unix.SizeofNlMsghdr + 56 // netlink header plus inet_diag_req_v2
	diagMessageSize  = 72                       // size of inet_diag_msg
	diagInodeOffset  = 68                       // offset in inet_diag_msg
)

// ConnBytes holds the byte counts of a TCP connection. Sent includes only acknowledged bytes.
type ConnBytes struct{ Received, Sent int64 }

// TCPConnBytes returns the byte counts of all open TCP connections, keyed by socket inode.
func TCPConnBytes() (map[uint64]ConnBytes, error) {
	out := map[uint64]ConnBytes{}
	if err := dumpTCPSockets(tcpAllStatesMask&^tcpListenMask, func(data []byte) { parseConnBytes(data, out) }); err != nil {
		return nil, fmt.Errorf("cannot list the host's TCP connections: %w", err)
	}
	return out, nil
}

// encodeDiagRequest builds a request for the TCP sockets of an address family. states is a bitmask
// of the TCP states to include.
func encodeDiagRequest(family byte, states uint32) []byte {
	r := make([]byte, diagRequestSize)
	binary.NativeEndian.PutUint32(r, diagRequestSize)
	binary.NativeEndian.PutUint16(r[4:], sockDiagByFamily)
	binary.NativeEndian.PutUint16(r[6:], unix.NLM_F_REQUEST|unix.NLM_F_DUMP)
	body := r[unix.SizeofNlMsghdr:]
	body[0], body[1], body[2] = family, unix.IPPROTO_TCP, 1<<(inetDiagInfo-1)
	binary.NativeEndian.PutUint32(body[4:], states)
	return r
}

// readDiagResponse reads the response to one request and calls visit for each socket.
func readDiagResponse(fd int, visit func(data []byte)) error {
	buf := make([]byte, diagBufferBytes)
	for {
		n, _, err := unix.Recvfrom(fd, buf, 0)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return err
		}
		messages, err := syscall.ParseNetlinkMessage(buf[:n])
		if err != nil {
			return err
		}
		for _, m := range messages {
			switch m.Header.Type {
			case unix.NLMSG_DONE:
				return nil
			case unix.NLMSG_ERROR:
				if len(m.Data) >= 4 {
					return syscall.Errno(-int32(binary.NativeEndian.Uint32(m.Data)))
				}
				return os.ErrInvalid
			}
			visit(m.Data)
		}
	}
}

// parseConnBytes adds the byte counts in one inet_diag_msg to out. Truncated messages are ignored.
func parseConnBytes(data []byte, out map[uint64]ConnBytes) {
	if len(data) < diagMessageSize {
		return
	}
	inode := uint64(binary.NativeEndian.Uint32(data[diagInodeOffset:]))
	for rest := data[diagMessageSize:]; len(rest) >= unix.SizeofRtAttr; {
		size, kind := int(binary.NativeEndian.Uint16(rest)), binary.NativeEndian.Uint16(rest[2:])
		if size < unix.SizeofRtAttr || size > len(rest) {
			return
		}
		if kind == inetDiagInfo {
			var info unix.TCPInfo
			copy(unsafe.Slice((*byte)(unsafe.Pointer(&info)), unsafe.Sizeof(info)), rest[unix.SizeofRtAttr:size])
			out[inode] = ConnBytes{Received: int64(info.Bytes_received), Sent: int64(info.Bytes_acked)}
		}
		rest = rest[min((size+3)&^3, len(rest)):]
	}
}

// Offsets of the local port and address in inet_diag_msg. Both values are in network byte order.
const diagPortOffset, diagAddrOffset = 4, 8

// ListeningPorts returns the listening TCP ports of this network namespace in ascending order.
func ListeningPorts() ([]int32, error) {
	ports := map[int32]bool{}
	err := dumpTCPSockets(tcpListenMask, func(data []byte) {
		if len(data) >= diagMessageSize {
			ports[int32(binary.BigEndian.Uint16(data[diagPortOffset:]))] = true
		}
	})
	if err != nil {
		return nil, fmt.Errorf("cannot list the host's listening ports: %w", err)
	}
	return slices.Sorted(maps.Keys(ports)), nil
}

// Listener is a listening TCP socket.
type Listener struct {
	Addr  netip.AddrPort
	Inode uint32
}

// Listeners returns the TCP sockets of this network namespace that listen on port.
func Listeners(port int) (listeners []Listener, err error) {
	err = dumpTCPSockets(tcpListenMask, func(data []byte) {
		if len(data) < diagMessageSize || int(binary.BigEndian.Uint16(data[diagPortOffset:])) != port {
			return
		}
		ip := netip.AddrFrom16([16]byte(data[diagAddrOffset:])).Unmap()
		if data[0] == unix.AF_INET {
			ip = netip.AddrFrom4([4]byte(data[diagAddrOffset:]))
		}
		listeners = append(listeners, Listener{netip.AddrPortFrom(ip, uint16(port)), binary.NativeEndian.Uint32(data[diagInodeOffset:])})
	})
	if err != nil {
		return nil, fmt.Errorf("cannot list the host's listening ports: %w", err)
	}
	return listeners, nil
}

// dumpTCPSockets calls visit for each IPv4 and IPv6 TCP socket in a state selected by the bitmask
// states.
func dumpTCPSockets(states uint32, visit func(data []byte)) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		if err := unix.Sendto(fd, encodeDiagRequest(family, states), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
			return err
		}
		if err := readDiagResponse(fd, visit); err != nil {
			return err
		}
	}
	return nil
}
