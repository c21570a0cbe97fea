// Package departure lets a local command tell the agent that the host is about to shut down, and
// lets the agent report how far the node's drain has progressed.
//
// Both sides exchange files in a private subdirectory of the agent's data directory. The command
// therefore needs no cluster credentials, a notice outlives an agent restart, and the sandbox that
// hides the data directory keeps tasks from draining their node.
package departure

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"llmos/proto/util/atomicfile"
)

// Names in the agent's data directory.
const (
	dirName      = "departure"
	noticeFile   = "notice.json"   // written by the command
	progressFile = "progress.json" // written by the agent
	bootFile     = "boot"          // ID of the boot to which the other files belong
)

// Expiry is how long after its deadline a notice ends if the host is still up.
const Expiry = 10 * time.Minute

// Notice announces that the host goes away at Deadline.
type Notice struct {
	Announced time.Time `json:"announced"`
	Deadline  time.Time `json:"deadline"`
	Reason    string    `json:"reason"`
}

// StopAt returns when the agent stops the tasks that the servers have not stopped, for example
// because the servers are unreachable.
func (n Notice) StopAt() time.Time { return n.Announced.Add(n.Deadline.Sub(n.Announced) / 4) }

// KillAt returns when the grace period of every task ends. The other half of the time is left for
// copying checkpoints.
func (n Notice) KillAt() time.Time { return n.Announced.Add(n.Deadline.Sub(n.Announced) / 2) }

// Progress describes what has not left the node yet.
type Progress struct {
	DeadlineMS  int64  `json:"deadline_ms"` // identifies the notice
	Drained     bool   `json:"drained"`     // the servers have drained the node; ToCopy and NoTarget are valid
	Tasks       int    `json:"tasks"`       // number of tasks that have not ended
	ToCopy      string `json:"to_copy"`     // describes the content that has no copy on another node
	Stays       string `json:"stays"`       // describes the data that only this node has and that is never copied
	NoTarget    bool   `json:"no_target"`   // no other node can take the content
	Unreachable bool   `json:"unreachable"` // the agent has lost contact with the servers
}

// IsComplete reports whether all tasks have ended and all content has a copy on another node.
func (p Progress) IsComplete() bool {
	return p.Drained && p.Tasks == 0 && p.ToCopy == "" && p.Stays == ""
}

// isFinal reports whether waiting longer is pointless.
func (p Progress) isFinal() bool {
	return p.Tasks == 0 && (p.Drained && p.ToCopy == "" || p.NoTarget || p.Unreachable)
}

// writeJSON atomically replaces dir/name. The file is not synced, because it means nothing after a
// reboot. The agent must be able to read a file that root wrote, so only the directory is private.
func writeJSON(dir, name string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return atomicfile.WriteUnsynced(filepath.Join(dir, name), data, 0o644)
}

// readJSON decodes dir/name. It returns the zero value if the file is missing or invalid.
func readJSON[T any](dir, name string) (v T) {
	var decoded T
	if data, err := os.ReadFile(filepath.Join(dir, name)); err != nil || json.Unmarshal(data, &decoded) != nil {
		return v
	}
	return decoded
}

func removeIfExists(dir, name string) error {
	if err := os.Remove(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
