package fsm

import (
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file decides which service a name selects at the gateway when services in several queues use
// the name. Each team's own API keys always reach the team's service. A key that covers several of
// the queues reaches only the service that used the name first.

// gatewayName is a name by which clients select a service.
type gatewayName struct {
	name  string
	model bool // a model name, as opposed to the name of the service
}

func gatewayNames(spec *pb.JobSpec) (names []gatewayName) {
	if spec == nil {
		return nil
	}
	for _, model := range state.ModelNames(spec) {
		names = append(names, gatewayName{model, true})
	}
	return append(names, gatewayName{name: state.JobName(spec)})
}

// claimNames updates the name conflicts of a service whose spec has changed. before is the previous
// spec, or nil for a new service. service and its status must be mutable copies.
//
// A conflict remains after the earlier service has stopped. Requests therefore do not go to another
// team while the earlier service is redeployed. There is no conflict with a queue of which by is a
// member, so one team can move a name between its queues.
func (a *applier) claimNames(service *pb.Job, before *pb.JobSpec, by actor) {
	if a.stateVersion() < versionTenants {
		return
	}
	names, queue := gatewayNames(service.Spec), state.JobQueue(service.Spec)
	conflicts := slices.DeleteFunc(slices.Clone(service.Serving.Conflicts), func(c *pb.NameConflict) bool {
		return !slices.Contains(names, gatewayName{c.Name, c.Model})
	})
	held := gatewayNames(before)
	added := slices.DeleteFunc(names, func(name gatewayName) bool { return slices.Contains(held, name) })
	for other := range a.txn.Services() {
		otherQueue := state.JobQueue(other.Spec)
		if otherQueue == queue {
			continue
		}
		for _, name := range gatewayNames(other.Spec) {
			if slices.Contains(added, name) && !hasConflict(other.Serving.Conflicts, name, queue) && !hasConflict(conflicts, name, otherQueue) &&
				!access.Allow(a.rightsOf(by), access.SubmitJobs, otherQueue, "") {
				conflicts = append(conflicts, &pb.NameConflict{Name: name.name, Model: name.model, Queue: otherQueue})
			}
		}
	}
	service.Serving.Conflicts = conflicts
}

func hasConflict(conflicts []*pb.NameConflict, name gatewayName, queue string) bool {
	return slices.ContainsFunc(conflicts, func(c *pb.NameConflict) bool { return gatewayName{c.Name, c.Model} == name && c.Queue == queue })
}
