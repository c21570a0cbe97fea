package compat

import "strconv"

// This file defines the protocol version. Two processes exchange their versions and use the lower
// one. Adding fields or methods does not require a new version, but changing a meaning does.

const (
	// FirstProtocolVersion is the version of the first release, which sends no version.
	FirstProtocolVersion = 1
	// GangListProtocolVersion is the first version in which an assignment can lack the lists that grow
	// with the gang.
	GangListProtocolVersion = 3
	// ProtocolVersion is the version of this binary.
	ProtocolVersion = 3
	// maxAgentVersionLag is how many protocol versions an agent may be behind the servers. Servers
	// are upgraded first.
	maxAgentVersionLag = 2
)

// ProtocolMetadataKey is the gRPC metadata key for the client's protocol version.
const ProtocolMetadataKey = "llmos-protocol"

// TaskMetadataKey is the gRPC metadata key that identifies the task for which an agent makes a
// call. Servers trust the value only from agents.
const TaskMetadataKey = "llmos-task"

// NoticeMetadataKey is the key of the gRPC trailer that holds a server's notices for the user. The
// suffix -bin allows text that is not ASCII.
const NoticeMetadataKey = "llmos-notice-bin"

// UnreachableMetadataKey is the gRPC metadata key in which an agent lists unreachable servers after
// trying all other servers. A server that supports the key holds the request and responds as soon
// as there is a new leader, so the agent need not poll.
const UnreachableMetadataKey = "llmos-bereft"

// normalizeProtocol maps a missing version (0) to FirstProtocolVersion.
func normalizeProtocol(n uint32) uint32 { return max(n, FirstProtocolVersion) }

// ParseProtocolVersion parses the values of ProtocolMetadataKey. A missing or invalid value means
// FirstProtocolVersion, which is always supported.
func ParseProtocolVersion(values []string) uint32 {
	if len(values) == 1 {
		if n, err := strconv.ParseUint(values[0], 10, 32); err == nil {
			return normalizeProtocol(uint32(n))
		}
	}
	return FirstProtocolVersion
}

// NegotiateProtocol returns the version to use with a peer of version n.
func NegotiateProtocol(n uint32) uint32 { return min(normalizeProtocol(n), ProtocolVersion) }

// SupportsAgent reports whether a server assigns work to an agent, given the two protocol versions.
func SupportsAgent(server, agent uint32) bool {
	return normalizeProtocol(agent)+maxAgentVersionLag >= normalizeProtocol(server)
}
