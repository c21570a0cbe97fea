package controller

import (
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// adapterNameLoop proposes the changes to adapter names that gateways report. A gateway repeats a
// change until the change is recorded, so the leader can drop any change and retries nothing.
type adapterNameLoop struct {
	proposalSlot
	changes map[string]*pb.ChangeAdapterNames // latest reported change that is not proposed yet, by service ID
}

func newAdapterNameLoop() adapterNameLoop {
	return adapterNameLoop{changes: map[string]*pb.ChangeAdapterNames{}}
}

const (
	// A service's engine decides how often the adapters change. Each service can therefore cause only
	// adapterChangeBurst commands at once, and then one command per adapterChangeInterval.
	adapterChangeBurst    = 10
	adapterChangeInterval = 10 * time.Second
	maxAdapterChanges     = 16 // per proposal
)

// queueAdapterChanges keeps the latest change for each known service.
func (c *Controller) queueAdapterChanges(changes []*pb.ChangeAdapterNames) {
	for _, change := range changes {
		if c.services.byID[change.JobId] != nil {
			c.adapterNames.changes[change.JobId] = change
		}
	}
}

// run proposes the queued changes that have an effect. If several services add a
// name at the same time, the oldest service gets the name.
func (l *adapterNameLoop) run(c *Controller) {
	if len(l.changes) == 0 || !l.canPropose(c, true) {
		return
	}
	var commands []*pb.Command
	for job := range c.st.Services() {
		change, k := l.changes[job.Id], c.services.byID[job.Id]
		if change == nil || k == nil || k.adapterBudgetFullAt-c.now > (adapterChangeBurst-1)*adapterChangeInterval {
			continue
		}
		if _, changed := state.AdapterNamesAfter(job.Serving.AdapterNames, change, 0); !changed {
			continue
		}
		k.adapterBudgetFullAt = max(k.adapterBudgetFullAt, c.now) + adapterChangeInterval
		delete(l.changes, job.Id)
		commands = append(commands, &pb.Command{Op: &pb.Command_ChangeAdapterNames{ChangeAdapterNames: change}})
		if len(commands) == maxAdapterChanges {
			break
		}
	}
	if len(commands) < maxAdapterChanges { // otherwise, the remaining changes go into the next proposal
		clear(l.changes)
	}
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

func (l *adapterNameLoop) nextWakeup(*Controller) time.Duration { return 0 }

func (l *adapterNameLoop) proposalDone(*Controller, ProposalDone, bool) {}
