package taskfs

import (
	"encoding/json"
	"syscall"
)

// accessJSON is the form in which the agent passes an Access to a shim.
type accessJSON struct {
	User      *syscall.Credential `json:"user,omitempty"`
	Hidden    []string            `json:"hidden,omitempty"`
	Own       []string            `json:"own,omitempty"`
	SharedDir string              `json:"shared_dir,omitempty"`
	OwnJob    string              `json:"own_job,omitempty"`
}

// MarshalJSON encodes the user and the resolved paths.
func (a *Access) MarshalJSON() ([]byte, error) {
	return json.Marshal(accessJSON{a.user, a.hidden, a.own, a.sharedDir, a.ownJob})
}

// UnmarshalJSON decodes the result of MarshalJSON. It resolves no path, so a hung mount cannot block it.
func (a *Access) UnmarshalJSON(data []byte) error {
	var decoded accessJSON
	if err := json.Unmarshal(data, &decoded); err != nil {
		return err
	}
	*a = Access{decoded.User, decoded.Hidden, decoded.Own, decoded.SharedDir, decoded.OwnJob}
	return nil
}
