package tasknet

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
)

// This file adapts a node's choice to the job of a task.

// SelectableAddresses returns the addresses on which a task can listen for other hosts.
func (h Host) SelectableAddresses() (all []string) {
	for _, a := range h.Addresses {
		if a.IP().IsGlobalUnicast() && !isHostLocal(a) {
			all = append(all, a.IP().String())
		}
	}
	return all
}

// ChooseWithin is like Choose for a task that reaches only the allowed hosts. The servers cannot read the
// user's configuration, so that configuration cannot select an address that the list lacks.
func (h Host) ChooseWithin(allowed []string, job, user Settings) Choice {
	c := h.Choose(job, user)
	blocked := slices.IndexFunc(c.Listeners, func(a Address) bool { return !slices.Contains(allowed, a.IP().String()) })
	if c.Source != sourceUser || blocked < 0 {
		return c
	}
	others := maps.Clone(user)
	delete(others, taskconventions.EnvNCCLInterface)
	permitted := h.Choose(job, others)
	permitted.Problem = fmt.Sprintf("%s selects %s, which the queue's network policy blocks", sourceUser, c.Listeners[blocked].Interface)
	permitted.Remedy = "to use that interface, set NCCL_SOCKET_IFNAME in the job's env"
	return permitted
}

// WithNamesOfPeers adds the interface names of a job's other hosts to a detected choice, so that a
// launcher can copy the setting between those hosts.
func (h Host) WithNamesOfPeers(c Choice, names []string) Choice {
	isDetected := c.Source == sourceAgent || c.Source == sourceTaskNetwork
	if !isDetected || len(c.Listeners) != 1 {
		return c
	}
	names = append(slices.Clone(names), c.Listeners[0].Interface)
	slices.Sort(names)
	setting := "=" + strings.Join(slices.Compact(names), ",")
	if slices.Equal(SelectNCCL(h.Addresses, setting, c.NCCLFamily), SelectNCCL(h.Addresses, c.NCCLInterface, c.NCCLFamily)) {
		c.NCCLInterface = setting
	} else if c.Problem == "" {
		c.Problem = "another node of the job uses an interface name that has a different network here, so a copied NCCL_SOCKET_IFNAME is wrong"
		c.Remedy = "give the interfaces of one network the same name on all hosts"
	}
	return c
}
