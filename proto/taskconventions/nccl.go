package taskconventions

import "strings"

// EnvNCCLHostID replaces the hostname and boot ID by which NCCL recognizes processes on one host.
const EnvNCCLHostID = "NCCL_HOSTID"

// Variables that select the network of a task.
const (
	EnvNCCLInterface  = "NCCL_SOCKET_IFNAME"
	EnvNCCLFamily     = "NCCL_SOCKET_FAMILY"
	EnvNCCLConfFile   = "NCCL_CONF_FILE" // replaces ~/.nccl.conf, from NCCL 2.23
	EnvNCCLStatusAddr = "NCCL_RAS_ADDR"
	EnvGlooInterface  = "GLOO_SOCKET_IFNAME"
	EnvVLLMHost       = "VLLM_HOST_IP" // the address that a vLLM process advertises to its other processes
)

// Variables that decide whether and how NCCL uses RDMA.
const (
	EnvNCCLDisableRDMA = "NCCL_IB_DISABLE"
	EnvNCCLTransport   = "NCCL_NET"
	EnvNCCLAdapters    = "NCCL_IB_HCA"
)

// NCCLRDMAVariables lists the variables that concern RDMA.
var NCCLRDMAVariables = []string{EnvNCCLDisableRDMA, EnvNCCLTransport, EnvNCCLAdapters}

const ncclHostIDPrefix = "llmos:"

// NCCLHostID returns the default value of EnvNCCLHostID for a sandbox on a node.
func NCCLHostID(nodeID, sandbox string) string {
	return ncclHostIDPrefix + nodeID + ":" + sandbox
}

// IsDefaultNCCLHostID reports whether value is a result of NCCLHostID.
func IsDefaultNCCLHostID(value string) bool {
	return strings.HasPrefix(value, ncclHostIDPrefix)
}
