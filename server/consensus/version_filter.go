package consensus

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// filterByVersion keeps fields newer than the cluster's state version out of the Raft log, because
// an older server could not apply them. Newer fields are stripped from agent reports. Any other
// command with a newer field is rejected. The check is skipped once the cluster has this binary's
// state version.
func filterByVersion(commands []*pb.Command, version uint32) ([]*pb.Command, error) {
	if version >= fsm.StateVersion {
		return commands, nil
	}
	for i, c := range commands {
		if c.GetRaiseVersion() != nil {
			continue // the leader has checked that all servers support the version
		}
		name, requiredVersion := compat.FindNewerField(c, version)
		if name == "" {
			continue
		} else if !isAgentReport(c) {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s requires state version %d, but this cluster is at state version %d",
				strings.TrimPrefix(name, "submit_job.spec."), requiredVersion, version).
				Hint("upgrade every server, then run: llmos upgrade finish")
		}
		c = proto.CloneOf(c)
		compat.ClearNewerFields(c, version)
		commands = slices.Clone(commands)
		commands[i] = c
	}
	return commands, nil
}

// isAgentReport reports whether a command relays data from an agent. An agent may be newer than the
// cluster's state version.
func isAgentReport(c *pb.Command) bool {
	switch c.GetOp().(type) {
	case *pb.Command_RegisterNode, *pb.Command_ReportTasks, *pb.Command_RegisterCheckpoint, *pb.Command_LoseCheckpoint,
		*pb.Command_HoldArtifact, *pb.Command_ReportVolume:
		return true
	}
	return c.GetPublishArtifact().GetVersion().GetJobId() != "" // a task's output
}
