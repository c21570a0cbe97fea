package processsetup

import (
	"fmt"
	"os"
	"os/user"
	"strconv"
	"syscall"
)

// This file resolves the UID and GIDs of a task's user. The lookup runs in the agent because the
// shim is built without cgo, so the shim can read only the host's user files and cannot query a
// directory service.

// Account identifies the local user that a task runs as.
type Account struct {
	UID           uint32   `json:"uid"`
	GID           uint32   `json:"gid"`
	Groups        []uint32 `json:"groups"`
	IsCurrentUser bool     `json:"own"`   // the user is the non-root agent's own user, so no switch is needed
	Error         string   `json:"fault"` // reason why the task cannot run as this user; empty on success
}

// ResolveAccount looks up a user by name or UID. It returns nil if name is empty, which means that
// the task runs as the agent's user. A failure is reported in Account.Error.
func ResolveAccount(name, node string) *Account {
	if name == "" {
		return nil
	}
	a, err := lookupAccount(name, node)
	if err != nil {
		return &Account{Error: err.Error()}
	}
	return a
}

// LookupUser looks up a user on this node by name or UID.
func LookupUser(name string) (*user.User, error) {
	if u, err := user.Lookup(name); err == nil {
		return u, nil
	}
	if _, err := strconv.ParseUint(name, 10, 32); err != nil { // LookupId would truncate a larger ID
		return nil, user.UnknownUserError(name)
	}
	return user.LookupId(name)
}

func lookupAccount(name, node string) (*Account, error) {
	u, err := LookupUser(name)
	if err != nil {
		return nil, fmt.Errorf("user %q does not exist on node %s", name, node)
	}
	uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	if uidErr != nil || gidErr != nil {
		return nil, fmt.Errorf("user %q has an invalid UID or GID on node %s", name, node)
	}
	if os.Geteuid() != 0 {
		if int(uid) == os.Geteuid() {
			return &Account{IsCurrentUser: true}, nil
		}
		return nil, fmt.Errorf("the task cannot run as user %q, because the agent on node %s does not run as root", name, node)
	}
	a := &Account{UID: uint32(uid), GID: uint32(gid)}
	groups, err := u.GroupIds()
	if err != nil {
		groups = []string{u.Gid}
	}
	for _, g := range groups {
		if id, err := strconv.ParseUint(g, 10, 32); err == nil {
			a.Groups = append(a.Groups, uint32(id))
		}
	}
	return a, nil
}

// Credential returns the credential for forking the task, or nil if the task runs as the shim's
// user.
func (a *Account) Credential() *syscall.Credential {
	if a == nil || a.IsCurrentUser {
		return nil
	}
	return &syscall.Credential{Uid: a.UID, Gid: a.GID, Groups: a.Groups}
}
