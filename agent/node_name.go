package agent

import (
	"os"

	"llmos/agent/nodestatus"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// nodeNameFile stores the generated node name. It exists only if another node already used the
// hostname.
const nodeNameFile = "name.json"

// storedNodeName is the content of nodeNameFile. Name applies only while the hostname equals Host.
type storedNodeName struct {
	Host string `json:"host"`
	Name string `json:"name"`
}

// defaultNodeName returns the node name to use when Config.Name is empty.
func (d *dataDir) defaultNodeName() string {
	host, _ := os.Hostname()
	var stored storedNodeName
	if found, err := datadir.ReadJSON(d.Path(nodeNameFile), &stored); found && err == nil && stored.Host == host && nodestatus.IsValidNodeName(stored.Name) {
		return stored.Name
	}
	return nodestatus.NodeNameFromHostname(host)
}

// renameOnConflict stores a new node name if the servers rejected the default name as a duplicate.
// It reports whether the name changed, in which case the agent must restart.
func (a *Agent) renameOnConflict(rejection error) bool {
	if f := fault.From(rejection).Fault; a.hasExplicitName || f.GetKind() != pb.ErrorKind_ERROR_KIND_CONFLICT || f.GetField() != "name" {
		return false
	}
	host, _ := os.Hostname()
	stored := storedNodeName{Host: host, Name: nodestatus.DisambiguateNodeName(nodestatus.NodeNameFromHostname(host), a.dataDir.id.MemberID)}
	if stored.Name == a.cfg.Name {
		return false
	}
	if err := a.dataDir.WriteJSON(nodeNameFile, stored); err != nil {
		a.cfg.Log.Warn("failed to save the node's new name", "error", err)
		return false
	}
	a.cfg.Log.Warn("another node already uses this host's name, so this node uses a different name; to choose the name, start the agent with --name NAME --save", "taken", a.cfg.Name, "name", stored.Name)
	return true
}
