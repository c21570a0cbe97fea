package taskconventions

import "strings"

// Prefixes of the variables with the addresses of a role's tasks.
const (
	peerHostEnvPrefix  = EnvPrefix + "PEER_HOST_"
	peerHostsEnvPrefix = EnvPrefix + "PEER_HOSTS_"
	peerPortEnvPrefix  = EnvPrefix + "PEER_PORT_"
	peerAddrsEnvPrefix = EnvPrefix + "PEER_ADDRS_"
)

// PeerHostEnvNames returns the names of the variables with the host of a role's first task, and
// with the hosts of all its tasks.
func PeerHostEnvNames(role string) (first, all string) {
	return peerHostEnvPrefix + envNamePart(role), peerHostsEnvPrefix + envNamePart(role)
}

// PeerPortEnvNames returns the names of the variables with a named port of a role's first task, and
// with the HOST:PORT addresses of that port on all its tasks.
func PeerPortEnvNames(role, port string) (first, all string) {
	name := envNamePart(role + "_" + port)
	return peerPortEnvPrefix + name, peerAddrsEnvPrefix + name
}

// IsPeerEnv reports whether name has the form of a variable with the addresses of a role's tasks.
func IsPeerEnv(name string) bool {
	return strings.HasPrefix(name, peerHostEnvPrefix) || strings.HasPrefix(name, peerHostsEnvPrefix) ||
		strings.HasPrefix(name, peerPortEnvPrefix) || strings.HasPrefix(name, peerAddrsEnvPrefix)
}

// CanListPeers reports whether a role is small enough for the variables that list all its tasks.
// The limit bounds the size of each assignment and of each task's environment.
func CanListPeers(tasks int32, ports int) bool { return int(tasks)*(1+ports) <= 1024 }
