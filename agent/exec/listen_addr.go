package exec

import (
	"errors"
	"fmt"

	"llmos/agent/exec/procfs"
)

// ErrNotListening means that no process of the task listens on the port.
var ErrNotListening = errors.New("the task is not listening on the port")

// FindListenAddr returns a local address at which a process of the task in dir listens on port.
func FindListenAddr(dir string, port int) (addr string, err error) {
	sockets, err := procfs.ListenersOnPort(port)
	if err != nil {
		return "", err
	}
	if len(sockets) == 0 {
		return "", ErrNotListening
	}
	owners := LoadProcessOwners([]string{dir})
	for _, pid := range procfs.ListPIDs() {
		if _, ok := owners.TaskDir(pid); !ok {
			continue
		}
		for _, inode := range procfs.SocketInodes(pid) {
			if addr, ok := sockets[inode]; ok {
				return addr, nil
			}
		}
	}
	return "", fmt.Errorf("%w: a process outside the task is using the port", ErrNotListening)
}
