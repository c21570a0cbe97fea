package procfs

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// tcpConnectedMask selects TCP_ESTABLISHED, TCP_SYN_SENT and TCP_CLOSE_WAIT, the states in which a
// process can keep a connection for a long time.
const tcpConnectedMask = 1<<1 | 1<<2 | 1<<8

// ConnectedPorts returns the local ports of this network namespace's open TCP connections in
// ascending order.
func ConnectedPorts() (ports []int32, err error) {
	err = dumpTCPSockets(tcpConnectedMask, func(data []byte) {
		if len(data) >= diagMessageSize {
			ports = append(ports, int32(binary.BigEndian.Uint16(data[diagPortOffset:])))
		}
	})
	if err != nil {
		return nil, fmt.Errorf("cannot list the host's TCP connections: %w", err)
	}
	slices.Sort(ports)
	return slices.Compact(ports), nil
}
