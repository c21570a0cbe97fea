package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file manages the services that a job owns.

// minReadyForRestartMS is how long a replica of an owned service must have been ready to restart
// without a backoff more than once.
const minReadyForRestartMS = 10_000

// createOwnedServices creates the services of a new job, each with its minimum number of replicas.
// The scheduler needs the replicas in order to admit them together with the job.
func (a *applier) createOwnedServices(owner *pb.Job) *pb.Fault {
	if len(owner.Spec.Services) == 0 || !a.txn.Supports(stateversion.OwnedServices) {
		return nil
	}
	if s := owner.Spec; len(s.Services) > limits.OwnedServices || s.Array != nil || s.Cron != nil || s.Service != nil {
		return invalidFieldError("services", "only a single batch job can have services, and the limit is %d services", limits.OwnedServices)
	}
	for i, inner := range owner.Spec.Services {
		if f := a.createOwnedService(owner, inner); f != nil {
			return subjobs.WrapFault(fmt.Sprintf("services[%d]", i), inner, withField(f, cmp.Or(f.Field, "name")))
		}
	}
	return nil
}

func (a *applier) createOwnedService(owner *pb.Job, inner *pb.JobSpec) *pb.Fault {
	if inner.GetService() == nil || inner.Kind != pb.JobKind_JOB_KIND_SERVICE {
		return invalidFieldError("service", "the entry is not a service")
	}
	spec := proto.CloneOf(subjobs.Derive(owner.Spec, inner))
	if len(spec.Service.Models) == 0 {
		spec.Service.Models = []string{inner.Name}
	}
	if f := checkJobSpec(spec); f != nil { // the other checks need a role
		return f
	}
	if f := cmp.Or(checkSchedulingSpec(spec), checkServiceFields(spec)); f != nil {
		return f
	}
	request := submitRequest{by: jobActor(owner), origin: admission.OwnedService, serviceOwner: &pb.ServiceOwner{JobId: owner.Id, Name: inner.Name, Slots: make([]string, spec.Service.ReplicasMin)}}
	request.serviceOwner.Guarded = a.txn.Supports(stateversion.GuardedReplicas)
	var f *pb.Fault
	if !a.txn.Supports(stateversion.InnerJobs) {
		spec, f = a.resolveInputs(spec, request.by)
	}
	if f != nil {
		return f
	}
	if spec, f = a.resolveWeights(spec, request.by, owner); f != nil {
		return f
	}
	created := &pb.Result{}
	if f := a.createJob(request, spec, nil, created); f != nil {
		return f
	}
	service := state.CopyJob(a.txn.Job(created.JobId))
	if f := a.startReplicas(service, service.Spec, service.Serving.Revision, spec.Service.ReplicasMin); f != nil {
		return f
	}
	if service.Copies < spec.Service.ReplicasMin {
		return limitError("wait until some jobs have finished", "the queue or the cluster has too many jobs to accept %d replicas", spec.Service.ReplicasMin)
	}
	return a.txn.PutJob(service)
}

// unfinishedServices returns the services that a job owns and that have not finished.
func (a *applier) unfinishedServices(owner *pb.Job) []*pb.Job {
	if len(owner.Spec.GetServices()) == 0 { // saves an index lookup for most jobs
		return nil
	}
	return a.txn.UnfinishedOwnedJobs(state.OwnerLink{JobID: owner.Id, Relation: state.Service})
}

// stopOwnedServices stops the services of a finished job.
func (a *applier) stopOwnedServices(owner *pb.Job) *pb.Fault {
	for _, service := range a.unfinishedServices(owner) {
		if f := a.requestStop(service, newEndCause(pb.EndKind_END_KIND_NOT_NEEDED, "job "+owner.Id+" has finished")); f != nil {
			return f
		}
	}
	return nil
}

// placeRun places a gang and the replicas that must start with it, and installs the API key of the
// gang's tasks. The caller rolls back all of them after an error.
func (a *applier) placeRun(g *pb.GangPlacement) *pb.Fault {
	if f := a.placeGang(g); f != nil {
		return f
	}
	for _, replica := range g.Replicas {
		if state.RunOwnerID(a.txn.Job(replica.GetJobId())) != g.JobId {
			return conflictError("retry scheduling", "%s is not a replica of a service of job %s", truncateText(replica.GetJobId()), g.JobId)
		}
		if f := a.placeGang(replica); f != nil {
			return f
		}
	}
	owner := a.txn.Job(g.JobId)
	for _, service := range a.unfinishedServices(owner) {
		if service.Serving.Owner.KeyRevoked {
			continue
		}
		key := &pb.AccessKey{Id: g.ServiceKey.GetId(), SecretSha256: g.ServiceKey.GetSecretSha256(), Name: "job " + owner.Id, Queue: state.JobQueue(owner.Spec),
			User: owner.User, Control: true, JobId: owner.Id}
		if f := a.changeServiceOwner(service, func(o *pb.ServiceOwner) { o.Key = key }); f != nil {
			return f
		}
	}
	return nil
}

func (a *applier) servicesWithKey(id string) (services []*pb.Job) {
	for service := range a.txn.Services() {
		if service.Serving.GetOwner().GetKey().GetId() == id {
			services = append(services, service)
		}
	}
	return services
}

// revokeServiceKey removes the key from the services of one job. Later attempts get no key either,
// because all attempts share one key.
func (a *applier) revokeServiceKey(services []*pb.Job, c *pb.RemoveAccessKey) *pb.Fault {
	revoke := func(o *pb.ServiceOwner) {
		o.Key = nil
		o.KeyRevoked = true
	}
	for _, service := range services {
		if f := a.changeServiceOwner(service, revoke); f != nil {
			return f
		}
	}
	a.addEvent("key.removed", state.RunOwnerID(services[0]), "", "", "service key %s was revoked%s", c.Id, a.txn.ByUserSuffix(truncateText(c.User)))
	return nil
}

func (a *applier) changeServiceOwner(service *pb.Job, change func(*pb.ServiceOwner)) *pb.Fault {
	next := state.CopyJob(service)
	next.Serving = state.CopyServiceStatus(service.Serving)
	next.Serving.Owner = proto.CloneOf(service.Serving.Owner)
	if change(next.Serving.Owner); proto.Equal(next.Serving.Owner, service.Serving.Owner) {
		return nil
	}
	return a.txn.PutJob(next)
}

// assignSlots reassigns the slots of an owned service whose replicas are not running. Each such slot goes to a
// ready replica that has no slot. A replica that is only unready keeps its slot, because a client may have paused it.
func (a *applier) assignSlots(service *pb.Job) *pb.Fault {
	if service.GetServing().GetOwner() == nil {
		return nil
	}
	return a.changeServiceOwner(service, func(o *pb.ServiceOwner) {
		free := slices.DeleteFunc(a.txn.Replicas(service.Id), func(r *pb.Job) bool {
			return !r.Replica.Ready || !state.IsActiveReplica(r) || slices.Contains(o.Slots, r.Id)
		})
		for i, id := range o.Slots {
			if r := a.txn.Job(id); len(free) > 0 && (r.GetState() != pb.JobState_JOB_STATE_RUNNING || !state.IsActiveReplica(r)) {
				o.Slots[i], free = free[0].Id, free[1:]
			}
		}
	})
}

// restartsInPlace reports whether job is a replica of an owned service that gets another attempt
// instead of being replaced. Such a replica keeps its capacity, so that no other job takes a part of
// the run. A replica that keeps failing is replaced, which has a backoff.
func (a *applier) restartsInPlace(job *pb.Job, attempt *pb.Attempt) bool {
	r := job.Replica
	return r.GetOwnerId() != "" && state.IsActiveReplica(job) && r.ReadyMs >= attempt.PlacedMs &&
		(job.Fruitless == 0 || a.txn.TimeMS()-attempt.PlacedMs >= minReadyForRestartMS)
}
