package exec

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"

	"llmos/agent/exec/cgroup"
)

// This file applies a task's egress allowlist, which can change while the task runs. The agent
// writes the lists to the task directory, because a list can be longer than a control request.

const (
	// attemptHostsFile replaces Spec.AllowedHosts for processes that continue as another task.
	attemptHostsFile = "attempt_hosts.json"
	// peerHostsFile lists the hosts that the task may reach in addition.
	peerHostsFile = "peer_hosts.json"
)

// SetAttemptHosts replaces Spec.AllowedHosts for the processes in dir. The list takes effect with
// Handle.ContinueAsTask.
func SetAttemptHosts(dir string, hosts []netip.AddrPort) error {
	return writeJSON(dir, attemptHostsFile, hosts, syncNone)
}

// SetPeerHosts sets the hosts that the task in dir may reach in addition to Spec.AllowedHosts. The
// list takes effect when the task starts, or with Handle.ReloadAllowedHosts.
func SetPeerHosts(dir string, hosts []netip.AddrPort) error {
	return writeJSON(dir, peerHostsFile, hosts, syncNone)
}

// ReloadAllowedHosts makes the shim apply the list from SetPeerHosts before any later request. It
// does not wait. The shims of state version 9 and earlier treat the request as a stop request.
func (h *Handle) ReloadAllowedHosts() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reloadsHosts = true
	h.writeRequestLocked(controlRequest{Op: opReloadHosts})
}

// egressState holds a task's egress filter. It is safe for concurrent use.
type egressState struct {
	mu        sync.Mutex
	filter    *cgroup.EgressFilter // nil unless the task is restricted
	specHosts []netip.AddrPort
}

// restrict attaches the filter to group. An empty specHosts means no restriction.
func (e *egressState) restrict(group *cgroup.Group, dir string, specHosts []netip.AddrPort) (err error) {
	if len(specHosts) == 0 {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.specHosts = specHosts
	if e.filter, err = group.NewEgressFilter(); err != nil {
		return err
	}
	return e.loadLocked(dir)
}

// reload applies the current lists. It does nothing before restrict, which reads the same lists.
func (e *egressState) reload(dir string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.filter == nil {
		return
	}
	if err := e.loadLocked(dir); err != nil {
		fmt.Fprintln(os.Stderr, "shim: cannot update the task's allowed hosts:", err)
	}
}

func (e *egressState) loadLocked(dir string) error {
	var own, peers []netip.AddrPort
	isReplaced, ownErr := readJSON(dir, attemptHostsFile, &own)
	_, peersErr := readJSON(dir, peerHostsFile, &peers)
	if err := cmp.Or(ownErr, peersErr); err != nil {
		return err
	}
	if !isReplaced {
		own = e.specHosts
	}
	return e.filter.Allow(slices.Concat(own, peers))
}

func (e *egressState) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.filter != nil {
		e.filter.Close()
		e.filter = nil
	}
}
