// Package routes derives a gateway's routes from the replicated state: services, replica addresses,
// API keys and queue rate limits. It also defines the API key format and the sliding window that
// enforces a rate limit across gateways. The package is pure.
package routes

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
)

// Well-known port names. metricsPort is for engines that serve metrics on a separate port.
const (
	defaultPort = "http" // receives requests unless the service spec names another port
	metricsPort = "metrics"
)

// FromState builds the routes from st. The result shares records with st and must not be modified.
func FromState(st *state.State, derive KeyFunc) *pb.ServiceRoutes {
	r := &pb.ServiceRoutes{Index: st.Index()}
	for j := range st.Services() {
		r.Routes = append(r.Routes, buildServiceRoute(st, j, derive))
		if key := j.Serving.GetOwner().GetKey(); key != nil {
			r.Keys = append(r.Keys, key)
			if !j.Serving.Owner.Guarded {
				r.PlainHttpKeys = append(r.PlainHttpKeys, key.Id)
			}
		}
	}
	slices.SortFunc(r.Routes, func(a, b *pb.ServiceRoute) int { return cmp.Compare(a.JobId, b.JobId) })
	for k := range st.AccessKeys() {
		r.Keys = append(r.Keys, k)
	}
	slices.SortStableFunc(r.Keys, func(a, b *pb.AccessKey) int { return cmp.Compare(a.Id, b.Id) })
	r.Keys = slices.CompactFunc(r.Keys, func(a, b *pb.AccessKey) bool { return a.Id == b.Id }) // the services of a job share a key
	slices.Sort(r.PlainHttpKeys)
	queues := 0
	for q := range st.Queues() {
		queues++
		if q.Requests != nil {
			if r.Queues == nil {
				r.Queues = map[string]*pb.RateLimit{}
			}
			r.Queues[q.Name] = q.Requests
		}
	}
	// Names conflict only between queues, so a cluster with one queue needs no adapter names.
	r.RecordsAdapters = queues > 1
	return r
}

func buildServiceRoute(st *state.State, j *pb.Job, derive KeyFunc) *pb.ServiceRoute {
	spec := j.Spec.Service
	route := &pb.ServiceRoute{JobId: j.Id, Name: state.JobName(j.Spec), Queue: state.JobQueue(j.Spec), Models: state.ModelNames(j.Spec),
		Service: spec, SubmittedMs: j.SubmittedMs, Conflicts: j.Serving.GetConflicts(), AdapterNames: j.Serving.GetAdapterNames(), OwnerId: state.RunOwnerID(j)}
	port := cmp.Or(spec.GetPort(), defaultPort)
	if command, ok := engineCommand(j.Spec); ok {
		route.Adapters = command.Adapters()
	}
	for r := range st.Replicas(j.Id) {
		e := &pb.Endpoint{JobId: r.Id, Revision: r.Replica.GetRevision(), Retires: r.Replica.GetRetireMs() != 0}
		if t := rankZeroTask(st, r); t != nil {
			e.NodeId, e.Addr, e.MetricsAddr = t.NodeId, namedPortAddr(st, r, t, port), namedPortAddr(st, r, t, metricsPort)
			e.Guard = GuardAccess(st, r, derive)
			e.Relayed = state.NeedsRelay(st.Node(t.NodeId))
			e.Retires = e.Retires || t.Desired == pb.TaskDesired_TASK_DESIRED_STOP // the task is being stopped, for example by preemption
		}
		if command, ok := engineCommand(r.Spec); ok { // the replica may run an older revision
			e.EngineKey, _ = command.APIKey() // the agent does not report a replica as ready without the right key
			e.EngineModel = command.SubstituteModel(state.ModelNames(r.Spec))
		}
		if w := r.Replica.GetWeights(); w != nil {
			e.Weights, e.Retires = &pb.WeightVersion{Serial: w.Loaded.Serial, Number: w.Loaded.Number}, e.Retires || w.DrainIndex > 0
		}
		e.Ready = r.Replica.GetReady() && e.Addr != ""
		route.Endpoints = append(route.Endpoints, e)
	}
	return route
}

// StartedReplicaAddr returns the address of a replica that has been ready in its running attempt, or "".
func StartedReplicaAddr(st *state.State, replicaID string) string {
	r := st.Job(replicaID)
	attempt := st.Attempt(replicaID, r.GetEpoch())
	if attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE || r.Replica.GetReadyMs() < attempt.PlacedMs {
		return ""
	}
	t := rankZeroTask(st, r)
	if state.NeedsRelay(st.Node(t.GetNodeId())) { // the address may belong to another machine
		return ""
	}
	return namedPortAddr(st, r, t, cmp.Or(r.Spec.Service.GetPort(), defaultPort))
}

// TaskServingPort returns the task of a replica, if the routes direct gateways to the given port of
// that task. Otherwise, it returns nil.
func TaskServingPort(st *state.State, replicaID string, port int32) *pb.Task {
	r := st.Job(replicaID)
	if r == nil || !state.IsReplica(r) {
		return nil
	}
	t := rankZeroTask(st, r)
	for _, name := range ServedPorts(st.Job(r.Parent).GetSpec().GetService()) {
		if t != nil && strings.HasSuffix(namedPortAddr(st, r, t, name), ":"+strconv.Itoa(int(port))) {
			return t
		}
	}
	return nil
}

// engineCommand returns the command of a service's inference engine, if the engine is known.
func engineCommand(spec *pb.JobSpec) (inference.Command, bool) {
	engine := inference.ByName(spec.GetService().GetEngine())
	if !engine.IsKnown() || len(spec.Roles) == 0 {
		return inference.Command{}, false
	}
	return engine.ParseCommand(spec.Roles[0]), true
}

func rankZeroTask(st *state.State, replica *pb.Job) *pb.Task {
	for t := range st.JobTasks(replica.Id, replica.Epoch) {
		if t.Rank == 0 {
			return t
		}
	}
	return nil
}

// namedPortAddr returns the host:port that is allocated to the named port of the replica's rank 0
// task t, or "" if there is no such port.
func namedPortAddr(st *state.State, replica *pb.Job, t *pb.Task, name string) string {
	if len(replica.Spec.GetRoles()) == 0 {
		return ""
	}
	a := st.Allocation(t.Id)
	i := slices.Index(replica.Spec.Roles[0].Ports, name)
	if i >= 0 && a.GetHoldsRendezvous() {
		i++ // the rendezvous port comes first in the allocation
	}
	agent := st.Node(t.NodeId).GetAddr()
	colon := strings.LastIndexByte(agent, ':')
	if i < 0 || i >= len(a.GetPorts()) || colon < 0 {
		return ""
	}
	return agent[:colon+1] + strconv.Itoa(int(a.Ports[i])) // preserves the brackets of an IPv6 address
}
