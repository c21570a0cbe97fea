package exec

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"llmos/agent/exec/cgroup"
	"llmos/proto/replicaguard"
)

// This file keeps the clients without a key away from a replica. See "Replica guard" in DESIGN.md.

// guardBufferBytes is the size of the buffer for one direction of a connection.
const guardBufferBytes = 16 << 10

// ReplicaGuard holds the settings of a replica's task. It is zero for other tasks.
type ReplicaGuard struct {
	Addr    string           `json:"addr,omitempty"` // where the shim accepts clients; empty for ranks above 0
	Key     []byte           `json:"key,omitempty"`
	Private cgroup.PortRules `json:"private"`
	// If true, LLMOS_HOST is a loopback address, and the task also starts where the port filter is unavailable.
	OnLoopback  bool `json:"on_loopback,omitempty"`
	ServicePort int  `json:"service_port,omitempty"` // the private port that receives the service's requests
	// If true, the task continues although other hosts can reach ServicePort. The agent listens only on loopback.
	MayStayOpen bool `json:"may_stay_open,omitempty"`
}

// startGuard connects the clients that have the key to the task's private ports until stop is called.
func (s *shim) startGuard() (stop func(), err error) {
	guard := s.spec.Guard
	l, err := net.Listen("tcp", guard.Addr)
	if err != nil {
		return nil, fmt.Errorf("cannot listen for connections from the gateways: %w", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() { _ = l.Close() })
	// The connections outlast ctx, so that a client receives all data that the task sent before it exited.
	go proxyConns(ctx, l, func(client net.Conn) {
		task, err := replicaguard.Accept(client, guard.Key, func(port int) (net.Conn, error) { return guard.dialTask(client, port) })
		if err != nil {
			return
		}
		defer task.Close()
		splice(client, task, copyWithoutPipe)
	})
	return stop, nil
}

// copyWithoutPipe is like io.Copy, but never uses splice(2). That call needs a pipe for each direction of each
// idle connection, and a replica has thousands of connections.
func copyWithoutPipe(to io.Writer, from io.Reader) (int64, error) {
	return io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, guardBufferBytes))
}

// dialTask connects to a private port at the address that the client dialed, or else on loopback.
func (g ReplicaGuard) dialTask(client net.Conn, port int) (net.Conn, error) {
	if !slices.Contains(g.Private.Ports, port) {
		return nil, fmt.Errorf("port %d is not a private port of the task", port)
	}
	local := *client.LocalAddr().(*net.TCPAddr)
	local.Port = port
	conn, err := net.DialTimeout("tcp", local.String(), forwardDialTimeout)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return net.DialTimeout("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)), forwardDialTimeout)
	}
	return conn, err
}

// openPortFilter creates s.portFilter if the task is a replica with a cgroup and a root shim. It must precede the start
// barrier, because the remote ranks admit this host as soon as they run.
func (s *shim) openPortFilter() *startError {
	if s.spec.Guard.Private.Attempt == 0 || s.spec.Cgroup == "" || os.Geteuid() != 0 {
		return nil
	}
	var err error
	s.portFilter, err = cgroup.DetectHierarchies().NewPortFilter(s.spec.Cgroup, s.spec.Guard.Private)
	if err == nil {
		err = markRunningContainers(filepath.Dir(s.dir))
	}
	return s.portFilterError(err)
}

// protectHostPorts protects the private ports of a container that is about to start, until protectPorts is called.
func (s *shim) protectHostPorts() *startError {
	if s.portFilter == nil {
		return nil
	}
	return s.portFilterError(s.portFilter.ProtectHost())
}

// protectPorts attaches the port filter to the cgroup with the given name, if the task is a replica.
// Where that filter is unavailable, protectPorts starts confineListeners.
func (s *shim) protectPorts(group string) *startError {
	if s.portFilter != nil {
		defer s.portFilter.UnprotectHost()
	}
	if s.portFilter != nil && group != "" {
		err := s.portFilter.Protect(group)
		if startErr := s.portFilterError(err); err == nil || startErr != nil {
			return startErr
		}
	}
	if len(s.spec.Guard.Private.Ports) > 0 {
		go s.confineListeners()
	}
	return nil
}

func (s *shim) closePortFilter() {
	if s.portFilter != nil {
		s.portFilter.Close()
	}
}

// portFilterError returns nil if err is nil, or if the task may start without the port filter.
func (s *shim) portFilterError(err error) *startError {
	if err == nil {
		return nil
	}
	if s.spec.Guard.OnLoopback {
		s.logWarning("cannot attach the port filter", err)
		return nil
	}
	const format = "the task was not started, because node %s cannot block direct connections to the replica: %v"
	startErr := newStartError(ExitCannotStart, format, s.spec.NodeName, err)
	startErr.blameless = true
	return startErr
}
