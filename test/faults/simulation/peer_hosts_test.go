//go:build !race

package simulation

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
)

// This file checks that a task with a network policy gets the hosts of its peers, and no other hosts.

// checkPeerHosts fails if two consecutive checks find the same wrong list on a connected node. One
// check can precede the delivery of a message.
func (p *promises) checkPeerHosts() {
	c := p.c
	if c.Now() < faultsUntil {
		return
	}
	stale := map[string]bool{}
	for _, n := range c.nodes {
		if n.agent == nil || !c.IsConnected(n.id) {
			continue
		}
		for t := range c.State().NodeTasks(n.id) {
			peers := n.agent.Assigned[t.Id].GetPeerHosts()
			if peers == nil || !state.IsTaskLive(t.State) {
				continue
			}
			want := expectedPeerHosts(c.State(), t)
			if slices.Equal(peers.Hosts, want) {
				continue
			}
			difference := fmt.Sprintf("%s has the peer hosts %q, want %q", t.Id, peers.Hosts, want)
			if p.stalePeerHosts[difference] {
				c.Failf("%s", difference)
			}
			stale[difference] = true
		}
	}
	p.stalePeerHosts = stale
}

// expectedPeerHosts returns the hosts of the live attempts of a trainer and its replicas. The list of
// the trainer's own tasks has only the replicas.
func expectedPeerHosts(st *state.State, t *pb.Task) (hosts []string) {
	trainer := cmp.Or(state.RunOwnerID(st.Job(t.JobId)), t.JobId)
	for j := range st.UnfinishedJobs() {
		isPeer := state.RunOwnerID(j) == trainer || j.Id == trainer && j.Id != t.JobId
		if !isPeer || st.Attempt(j.Id, j.Epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_ENDED {
			continue
		}
		for peer := range st.JobTasks(j.Id, j.Epoch) {
			if n := st.Node(peer.NodeId); n != nil {
				hosts = append(hosts, rankaddr.Host(n))
				for _, i := range n.TaskNetwork.GetInterfaces() {
					hosts = append(hosts, i.Address)
				}
			}
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}
