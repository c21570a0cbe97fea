package taskenv

import (
	"net"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file keeps NCCL and UCX from choosing a transport that the sandbox blocks. See "Transports
// between sandboxes" in DESIGN.md.

// Values of UCX_TLS. A leading "^" excludes the listed transports and keeps all others.
const (
	ucxWithoutProcessAccess = "^posix,cma"
	ucxWithoutSharedMemory  = "^sm"
)

// setTransportEnv sets the defaults for NCCL and UCX.
func (s Site) setTransportEnv(a *pb.Assignment, n taskNetwork, localWorld int, set func(name, value string)) {
	if !mayCopyEnvBetweenHosts(a, localWorld) {
		set(taskconventions.EnvNCCLHostID, s.ncclHostID(a, n))
	}
	if transports := s.ucxTransports(a); transports != "" {
		set("UCX_TLS", transports)
	}
}

// ncclHostID returns an ID that tasks share if they share a sandbox, unless the ID is configured.
func (s Site) ncclHostID(a *pb.Assignment, n taskNetwork) string {
	if id := n.configured(taskconventions.EnvNCCLHostID); id != "" {
		return id
	}
	return taskconventions.NCCLHostID(s.NodeID, s.attemptDirName(a))
}

// mayCopyEnvBetweenHosts reports whether the job's own launcher may copy the environment of one
// host to another, as vLLM does on Ray. A copied host ID would make two hosts look like one. Any
// job can start Ray itself, so only a trainer that needs the ID for its services is exempt.
func mayCopyEnvBetweenHosts(a *pb.Assignment, localWorld int) bool {
	ownsServices := a.GetServices() != nil && a.GetService() == nil
	if ownsServices && !usesRay(a) && !a.GetSlurm() {
		return false
	}
	return spansHosts(a, localWorld)
}

// spansHosts reports whether the task's attempt has a task on another host.
func spansHosts(a *pb.Assignment, localWorld int) bool {
	attempt := a.GetAttempt()
	if localWorld >= int(attempt.GetWorldSize()) {
		return false
	}
	// Nodes that connect through a loopback address are agents on one host.
	host := rendezvousHost(attempt.GetRendezvousHost())
	return !net.ParseIP(host).IsLoopback()
}

// ucxTransports returns the default for UCX_TLS, or "" if the task needs no default.
func (s Site) ucxTransports(a *pb.Assignment) string {
	if s.usesDockerOrPodman(a) {
		return "" // UCX detects the namespaces of the container
	}
	if a.GetService() != nil || a.GetServices() != nil {
		return ucxWithoutSharedMemory
	}
	return ucxWithoutProcessAccess
}
