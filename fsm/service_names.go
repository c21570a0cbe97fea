package fsm

import (
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file decides which service a name selects at the gateway when services in several queues use
// the name. Each team's own API keys always reach the team's service. A key that covers several of
// the queues reaches only the service that used the name first.

// gatewayName is a name by which clients select a service.
type gatewayName struct {
	name  string
	model bool // a model name or adapter name, as opposed to the name of the service
}

// queuedName is a name together with a queue that uses the name.
type queuedName struct {
	gatewayName
	queue string
}

func gatewayNames(service *pb.Job) (names []gatewayName) {
	if service == nil {
		return nil
	}
	if service.Serving.GetOwner() != nil { // its model names are visible only to its owner
		return []gatewayName{{name: state.JobName(service.Spec)}}
	}
	for _, model := range state.ModelNames(service.Spec) {
		names = append(names, gatewayName{model, true})
	}
	for _, adapter := range service.Serving.AdapterNames {
		names = append(names, gatewayName{adapter.Name, true})
	}
	return append(names, gatewayName{name: state.JobName(service.Spec)})
}

func gatewayNameSet(service *pb.Job) map[gatewayName]bool {
	set := map[gatewayName]bool{}
	for _, name := range gatewayNames(service) {
		set[name] = true
	}
	return set
}

func conflictSet(conflicts []*pb.NameConflict) map[queuedName]bool {
	set := map[queuedName]bool{}
	for _, c := range conflicts {
		set[queuedName{gatewayName{c.Name, c.Model}, c.Queue}] = true
	}
	return set
}

// claimNames updates the name conflicts of a service whose spec or adapter names have changed. before
// is the previous record, or nil for a new service. service and its status must be mutable copies.
//
// A conflict remains after the earlier service has stopped. Requests therefore do not go to another
// team while the earlier service is redeployed. There is no conflict with a queue of which by is a
// member, so one team can move a name between its queues.
func (a *applier) claimNames(service, before *pb.Job, by actor) {
	if !a.txn.Supports(stateversion.Tenants) {
		return
	}
	names, held, queue := gatewayNameSet(service), gatewayNameSet(before), state.JobQueue(service.Spec)
	conflicts := slices.DeleteFunc(slices.Clone(service.Serving.Conflicts), func(c *pb.NameConflict) bool {
		return !names[gatewayName{c.Name, c.Model}]
	})
	yields := conflictSet(conflicts)
	for other := range a.txn.Services() {
		otherQueue := state.JobQueue(other.Spec)
		if otherQueue == queue {
			continue
		}
		shared := slices.DeleteFunc(gatewayNames(other), func(name gatewayName) bool { return !names[name] || held[name] })
		if len(shared) == 0 || access.Allow(a.rightsOf(by), access.SubmitJobs, otherQueue, "") {
			continue
		}
		otherYields := conflictSet(other.Serving.Conflicts)
		for _, name := range shared {
			if !otherYields[queuedName{name, queue}] && !yields[queuedName{name, otherQueue}] {
				yields[queuedName{name, otherQueue}] = true
				conflicts = append(conflicts, &pb.NameConflict{Name: name.name, Model: name.model, Queue: otherQueue})
			}
		}
	}
	service.Serving.Conflicts = conflicts
}

// changeAdapterNames records the adapter names that a gateway has observed. The service claims a new
// name with its own rights, because the user who loaded an adapter is unknown.
func (a *applier) changeAdapterNames(c *pb.ChangeAdapterNames) *pb.Fault {
	if !a.txn.Supports(stateversion.AdapterNames) {
		return conflictError("upgrade every server, then run: llmos upgrade finish", "the cluster's state version does not support adapter names yet")
	}
	service := a.txn.Job(c.JobId)
	if !state.IsService(service) || state.IsJobFinished(service.State) {
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, staleDecisionHint, "there is no running service %q", truncateText(c.JobId)), "job_id")
	}
	names, changed := state.AdapterNamesAfter(service.Serving.AdapterNames, c, a.txn.TimeMS())
	if !changed {
		return nil
	}
	next := state.CopyJob(service)
	next.Serving = state.CopyServiceStatus(service.Serving)
	next.Serving.AdapterNames = names
	a.claimNames(next, service, jobActor(service))
	return a.txn.PutJob(next)
}
