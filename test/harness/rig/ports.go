package rig

import (
	"fmt"
	"io"
	"net"
	"os"
	"sync"
)

// Test processes listen on ports below both the kernel's ephemeral range and the llmos task range.
const (
	firstPort  = 11000
	portSpread = 8900
)

// Each agent gets a block of ports for its tasks. The blocks are above the ports that `llmos dev`
// assigns first and below the ephemeral range.
const (
	firstTaskPort = 21000
	taskPorts     = 500
	taskBlocks    = 23
)

// reservePort reserves a port against other test processes in the same network namespace, even
// while nothing listens on the port. Packages are tested in parallel. The reservation is an
// abstract Unix socket, so it is released when the process exits.
func reservePort(port int) (io.Closer, bool) {
	l, err := net.Listen("unix", fmt.Sprintf("@llmos-test/port-%d", port))
	return l, err == nil
}

// taskPortRange returns the --port-range value for agent i. Agents share blocks if no block is
// free.
func (c *Cluster) taskPortRange(i int) string {
	first := firstTaskPort + i%taskBlocks*taskPorts
	for block := range taskBlocks {
		if held, ok := reservePort(firstTaskPort + block*taskPorts); ok {
			first, c.portReservations = firstTaskPort+block*taskPorts, append(c.portReservations, held)
			break
		}
	}
	return fmt.Sprintf("%d-%d", first, first+taskPorts-1)
}

// FreePort reserves a port that is free for TCP and UDP. The port is below the kernel's ephemeral
// range, so it is still free when a process restarts.
func FreePort() (int, error) {
	portMu.Lock()
	defer portMu.Unlock()
	for range 2000 {
		nextPort++
		if nextPort >= firstPort+portSpread {
			nextPort = firstPort
		}
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", nextPort))
		if err != nil {
			continue
		}
		u, err := net.ListenPacket("udp", fmt.Sprintf("127.0.0.1:%d", nextPort))
		l.Close()
		if err != nil {
			continue
		}
		u.Close()
		if held, ok := reservePort(nextPort); ok {
			reservedPorts = append(reservedPorts, held)
			return nextPort, nil
		}
	}
	return 0, fmt.Errorf("no free port between %d and %d", firstPort, firstPort+portSpread)
}

var (
	portMu        sync.Mutex
	reservedPorts []io.Closer                                                  // referenced so that the garbage collector does not close the sockets
	nextPort      = firstPort + int(uint32(os.Getpid())*2654435761%portSpread) // hashing the PID gives parallel processes distant starting ports
)
