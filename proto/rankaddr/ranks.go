// Package rankaddr determines the addresses at which the tasks of a gang reach each other. The package
// is pure.
package rankaddr

import (
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// Host returns the host at which tasks on other nodes reach the tasks on n. That is the node's
// address on the task network if one is configured, and otherwise the agent's host.
func Host(n *pb.Node) string {
	if host := n.GetRanksHost(); host != "" {
		return host
	}
	addr := n.GetAddr()
	if i := strings.LastIndexByte(addr, ':'); i >= 0 {
		addr = addr[:i]
	}
	return strings.TrimSuffix(strings.TrimPrefix(addr, "["), "]")
}

// AppendTaskHosts appends every host at which the tasks on n may listen for other tasks, for a network policy.
// NCCL can use another address than Host, and Gloo can fall back to the agent's address. n may be nil.
// selectsInterface is the result of SelectsInterface for the tasks' job.
func AppendTaskHosts(hosts []string, n *pb.Node, selectsInterface bool) []string {
	own := Host(n)
	if own == "" {
		return hosts
	}
	hosts = append(hosts, own)
	if n.TaskNetwork != nil && n.RanksHost != "" {
		hosts = append(hosts, Host(&pb.Node{Addr: n.Addr}))
	}
	for _, i := range n.TaskNetwork.GetInterfaces() {
		if i.Address != own {
			hosts = append(hosts, i.Address)
		}
	}
	if selectsInterface {
		hosts = append(hosts, n.TaskNetwork.GetSelectableAddresses()...)
	}
	return hosts
}

// interfaceVariables change the address on which a task listens.
var interfaceVariables = []string{
	taskconventions.EnvNCCLInterface, taskconventions.EnvNCCLFamily, taskconventions.EnvNCCLConfFile, taskconventions.EnvGlooInterface,
}

// SelectsInterface reports whether a job may use another interface than its nodes' default. The environment
// of a Slurm job is not in its spec, so every such job may.
func SelectsInterface(spec *pb.JobSpec) bool {
	for _, role := range spec.GetRoles() {
		for _, name := range interfaceVariables {
			if role.Env[name] != "" {
				return true
			}
		}
	}
	return spec.GetSlurm() != nil
}

// Join returns the address of a port on host, like net.JoinHostPort.
func Join(host string, port int32) string {
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return host + ":" + strconv.Itoa(int(port))
}
