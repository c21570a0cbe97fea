package logstore

import (
	"fmt"
	"path/filepath"

	"llmos/agent/exec"
)

// describeLostOutput explains why the log in dir, which ends at offset end, is or may be
// incomplete. It returns "" for a complete log.
//
// Logs are not synced, so a power loss can shorten a log. If the shim's exit record survived, that
// record holds the original length. Otherwise the agent has recorded the task as lost.
func describeLostOutput(dir string, exit *exec.Exit, end int64) string {
	switch {
	case exit.LogEnd.Task == filepath.Base(dir) && exit.LogEnd.Offset > end:
		return fmt.Sprintf("is incomplete: the task printed %d bytes, but the end was lost, probably because the node lost power", exit.LogEnd.Offset)
	case exit.State == exec.Lost:
		return "may be incomplete: the node lost power or crashed, and output that had not reached the disk was lost"
	}
	return ""
}
