package taskconventions

import "strings"

// EnvNCCLHostID replaces the hostname and boot ID by which NCCL recognizes processes on one host.
const EnvNCCLHostID = "NCCL_HOSTID"

const ncclHostIDPrefix = "llmos:"

// NCCLHostID returns the default value of EnvNCCLHostID for a sandbox on a node.
func NCCLHostID(nodeID, sandbox string) string {
	return ncclHostIDPrefix + nodeID + ":" + sandbox
}

// IsDefaultNCCLHostID reports whether value is a result of NCCLHostID.
func IsDefaultNCCLHostID(value string) bool {
	return strings.HasPrefix(value, ncclHostIDPrefix)
}
