package collective

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestKernelKeepsConnectionsDuringOutage(t *testing.T) {
	const maxLostAfter = 7 * 24 * time.Hour
	for rank, g := range joinAllRanks(t, newGroupConfigs(t, 2)) {
		var millis int
		var err error
		controlTCPSocket(g.peers[1-rank].raw, func(fd int) {
			millis, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT)
		})
		if timeout := time.Duration(millis) * time.Millisecond; err != nil || timeout <= maxLostAfter {
			t.Errorf("TCP_USER_TIMEOUT of rank %d is %v (error %v), want more than %v", rank, timeout, err, maxLostAfter)
		}
	}
}
