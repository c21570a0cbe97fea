package scheduler

import (
	"slices"
	"sort"
	"strings"
)

// ExplainWithout returns the reason why a pending job would remain pending even if the jobs in
// removed had ended. blocked is false if the job would start, at once or after a preemption. The
// first call for a job runs a scheduling pass. Later calls return the same result, so removed must
// not change.
func (p *Plan) ExplainWithout(jobID string, removed []string) (reason PendingReason, blocked bool) {
	p.explained.mu.Lock()
	defer p.explained.mu.Unlock()
	reason, known := p.explained.without[jobID]
	if !known {
		plan := Schedule(p.snapshot.WithoutJobs(removed), p.policy)
		if r, ok := plan.Explain(jobID); ok && r.Cause != CauseVictims && r.Cause != CauseNextPass {
			reason = r
		}
		if p.explained.without == nil {
			p.explained.without = map[string]PendingReason{}
		}
		p.explained.without[jobID] = reason
	}
	return reason, reason.Text != ""
}

func newIDSet(ids []string) map[string]bool {
	set := make(map[string]bool, len(ids))
	for _, id := range ids {
		set[id] = true
	}
	return set
}

// WithoutJobs returns a copy of the snapshot in which the given jobs have ended and released their
// resources.
func (s Snapshot) WithoutJobs(ids []string) Snapshot {
	ended := newIDSet(ids)
	s.Nodes = slices.Clone(sortNodesByID(s.Nodes))
	for i := range s.Running {
		run := &s.Running[i]
		if !ended[run.JobID] {
			continue
		}
		for k := range run.Slots {
			at, found := sort.Find(len(s.Nodes), func(n int) int { return strings.Compare(run.Slots[k].NodeID, s.Nodes[n].ID) })
			if found {
				s.Nodes[at].release(run.JobID, &run.Slots[k])
			}
		}
	}
	s.Running = slices.DeleteFunc(slices.Clone(s.Running), func(r RunningAttempt) bool { return ended[r.JobID] })
	s.Pending = slices.DeleteFunc(slices.Clone(s.Pending), func(j Job) bool { return ended[j.ID] })
	return s
}

// release adds the resources of a job's slot to the node's free resources. It does not modify the
// slices that the node shares with other copies.
func (n *Node) release(jobID string, slot *Slot) {
	n.CPUFree += slot.CPU
	n.MemFree += slot.Memory
	n.DiskFree += slot.Disk
	n.Ports = n.Ports[:max(0, len(n.Ports)-int(slot.Ports))] // a slot records only the number of ports
	n.Holdings = slices.DeleteFunc(slices.Clone(n.Holdings), func(h JobHolding) bool { return h.JobID == jobID })
	n.Devices = slices.Clone(n.Devices)
	for _, g := range slot.Devices {
		if at := slices.IndexFunc(n.Devices, func(d Device) bool { return d.ID == g.DeviceID }); at >= 0 {
			n.Devices[at].ShareFree += g.Share
			n.Devices[at].MemFree += g.Memory
		}
	}
}
