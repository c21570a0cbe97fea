package compat

import (
	"fmt"
	"strconv"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file defines the protocol version, by which agents, clients and gateways report their release.
// A release is identified by the minor part of its number, which is also its newest state version.

const (
	// ProtocolVersion is the release of this binary.
	ProtocolVersion = 11
	// PreviousRelease is the oldest release whose clients and gateways the servers accept.
	PreviousRelease = ProtocolVersion - 1
)

// ProtocolMetadataKey is the gRPC metadata key for the client's protocol version.
const ProtocolMetadataKey = "llmos-protocol"

// TaskMetadataKey is the gRPC metadata key that identifies the task for which an agent makes a
// call. Servers trust the value only from agents.
const TaskMetadataKey = "llmos-task"

// ChangedCodeMetadataKey is the gRPC metadata key with which an agent reports why a task's files differ from
// the task's uploaded code. The value is ASCII.
const ChangedCodeMetadataKey = "llmos-changed-code"

// NoticeMetadataKey is the key of the gRPC trailer that holds a server's notices for the user. The
// suffix -bin allows text that is not ASCII.
const NoticeMetadataKey = "llmos-notice-bin"

// UnreachableMetadataKey is the gRPC metadata key in which an agent lists unreachable servers after
// trying all other servers. The server holds the request and responds as soon
// as there is a new leader, so the agent need not poll.
const UnreachableMetadataKey = "llmos-bereft"

// Release returns the release of a peer that sends the given protocol version. Releases before 0.11
// sent a counter instead. Releases 0.6 to 0.9 sent the same value, so they all count as 0.9.
func Release(protocol uint32) uint32 {
	switch protocol {
	case 0, 1:
		return 5
	case 2:
		return 9
	case 3:
		return 10
	}
	return protocol
}

// IsSupported reports whether a peer with the given protocol version runs PreviousRelease or a later release.
func IsSupported(protocol uint32) bool { return Release(protocol) >= PreviousRelease }

// ReleaseOfVersion returns the release in a version such as "0.10.0+2811.g292b40ef". It returns 0 if the
// version does not start with a release number.
func ReleaseOfVersion(version string) uint32 {
	var major, minor uint32
	if _, err := fmt.Sscanf(version, "%d.%d.", &major, &minor); err != nil {
		return 0
	}
	return minor
}

// OutdatedPeerError returns the error for a server or an agent of a release before PreviousRelease.
func OutdatedPeerError(peer string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "%s is older than llmos 0.%d", peer, PreviousRelease).
		Hint("to finish the upgrade to llmos 0.%d, follow the output of: llmos upgrade", PreviousRelease)
}

// ClientRelease returns the release that the values of ProtocolMetadataKey identify. A caller that sends no
// valid version, such as curl, counts as this release.
func ClientRelease(values []string) uint32 {
	if len(values) != 1 {
		return ProtocolVersion
	}
	protocol, err := strconv.ParseUint(values[0], 10, 32)
	if err != nil {
		return ProtocolVersion
	}
	return Release(uint32(protocol))
}

// CheckClient returns an error if the values of ProtocolMetadataKey identify a release before PreviousRelease.
func CheckClient(values []string) error {
	if ClientRelease(values) >= PreviousRelease {
		return nil
	}
	const format = "this client or gateway is older than llmos 0.%d, the oldest release that servers of llmos 0.%d accept"
	return fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, format, PreviousRelease, ProtocolVersion).
		Hint("upgrade llmos on this machine to 0.%d", ProtocolVersion)
}
