package gateway

import (
	"encoding/binary"
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Layout of the kernel's sock_diag messages.
const (
	diagRequestBytes   = 56 // struct inet_diag_req_v2
	diagRequestID      = 8  // offset of its inet_diag_sockid
	diagReplyBytes     = 72 // struct inet_diag_msg
	diagReplyPeerPort  = 6
	diagReplyUID       = 64
	diagReplyInode     = 68
	diagReceiveBufSize = 4 << 10
)

var errClientSocketClosed = errors.New("the client has closed its socket")

// socketOwner returns the UID that owns the client's end of a TCP connection within this host.
func socketOwner(client, server *net.TCPAddr) (uint32, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	if err := unix.Sendto(fd, socketLookupRequest(client, server), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return 0, err
	}
	buf := make([]byte, diagReceiveBufSize)
	n, _, err := unix.Recvfrom(fd, buf, 0) // the kernel replies before Sendto returns
	if err != nil {
		return 0, err
	}
	messages, err := syscall.ParseNetlinkMessage(buf[:n])
	if err != nil {
		return 0, err
	}
	if len(messages) == 0 || messages[0].Header.Type != unix.SOCK_DIAG_BY_FAMILY || len(messages[0].Data) < diagReplyBytes {
		return 0, errors.New("the kernel did not report the client's socket")
	}
	// The kernel reports a closed socket with inode 0 and UID 0. If the socket is gone, the kernel
	// may report a listener on the same port instead.
	reply := messages[0].Data
	if binary.NativeEndian.Uint32(reply[diagReplyInode:]) == 0 || int(binary.BigEndian.Uint16(reply[diagReplyPeerPort:])) != server.Port {
		return 0, errClientSocketClosed
	}
	return binary.NativeEndian.Uint32(reply[diagReplyUID:]), nil
}

// socketLookupRequest encodes a request for the socket that is bound to from and connected to to.
func socketLookupRequest(from, to *net.TCPAddr) []byte {
	request := make([]byte, unix.SizeofNlMsghdr+diagRequestBytes)
	binary.NativeEndian.PutUint32(request, uint32(len(request)))
	binary.NativeEndian.PutUint16(request[4:], unix.SOCK_DIAG_BY_FAMILY)
	binary.NativeEndian.PutUint16(request[6:], unix.NLM_F_REQUEST)
	family, fromIP, toIP := byte(unix.AF_INET), from.IP.To4(), to.IP.To4()
	if fromIP == nil {
		family, fromIP, toIP = unix.AF_INET6, from.IP, to.IP
	}
	body := request[unix.SizeofNlMsghdr:]
	body[0], body[1] = family, unix.IPPROTO_TCP
	id := body[diagRequestID:]
	binary.BigEndian.PutUint16(id, uint16(from.Port))
	binary.BigEndian.PutUint16(id[2:], uint16(to.Port))
	copy(id[4:20], fromIP)
	copy(id[20:36], toIP)
	binary.NativeEndian.PutUint64(id[40:], ^uint64(0)) // INET_DIAG_NOCOOKIE
	return request
}
