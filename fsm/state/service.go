package state

import (
	"iter"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// IsService reports whether a job is a service, which is the parent job of the replicas.
func IsService(j *pb.Job) bool { return j.GetServing() != nil }

// IsReplica reports whether a job is a replica of a service.
func IsReplica(j *pb.Job) bool { return j.GetReplica() != nil }

// Services iterates over the unfinished services in submission order.
func (s *State) Services() iter.Seq[*pb.Job] { return valuesWithPrefix(s.services.Root(), nil) }

// Services is like State.Services.
func (t *Txn) Services() iter.Seq[*pb.Job] { return valuesWithPrefix(t.services.Root(), nil) }

// ModelNames returns the model names under which the gateway offers a service.
func ModelNames(spec *pb.JobSpec) []string {
	if models := spec.GetService().GetModels(); len(models) > 0 {
		return models
	}
	return []string{JobName(spec)}
}

// Replicas iterates over the unfinished replicas of a service in creation order.
func (s *State) Replicas(serviceID string) iter.Seq[*pb.Job] {
	return valuesWithPrefix(s.replicas.Root(), nulTerminatedKey(serviceID))
}

// NeedsRelay reports whether gateways must reach the node's replicas through the node's agent.
func NeedsRelay(n *pb.Node) bool { return n.GetUnreached() != "" || n.GetBehindNat() }

// nodeAddr holds the fields of a node that routes depend on.
type nodeAddr struct {
	addr    string
	relayed bool
}

func addrOf(n *pb.Node) nodeAddr { return nodeAddr{n.GetAddr(), NeedsRelay(n)} }

// SameRoutes reports whether two states have the same routing data for gateways: services,
// replicas, node addresses, API keys, queues and the state version. It compares the tables by pointer,
// and can return false for an irrelevant change such as a job's counters.
func (s *State) SameRoutes(other *State) bool {
	return s.services == other.services && s.replicas == other.replicas && s.nodeAddrs == other.nodeAddrs &&
		s.accessKeys == other.accessKeys && s.queues == other.queues && s.Cluster().GetStateVersion() == other.Cluster().GetStateVersion()
}

// Replicas returns the unfinished replicas of a service in creation order.
func (t *Txn) Replicas(serviceID string) []*pb.Job {
	return t.replicas.ValuesWithPrefix(nulTerminatedKey(serviceID), -1)
}

// finishedReplicaKey returns a key that sorts the finished replicas of a service by finish time and
// then by creation order.
func finishedReplicaKey(j *pb.Job) []byte {
	return append(append(nulTerminatedKey(j.GetParent()), timeKey(j.GetFinishedMs(), "")...), submitOrderKey(j)...)
}

// indexServing updates the indexes of services and replicas for a stored job.
func (t *Txn) indexServing(old, j *pb.Job) {
	var index *btree.Editor[*pb.Job]
	var key []byte
	switch {
	case IsService(j):
		index, key = &t.services, submitOrderKey(j)
	case IsReplica(j):
		index, key = &t.replicas, childKey(j)
	default:
		return
	}
	if !IsJobFinished(j.State) {
		index.Put(key, j)
		return
	}
	index.Remove(key)
	if IsReplica(j) && !IsJobFinished(old.GetState()) {
		t.finishedReplicas.Put(finishedReplicaKey(j), j.Id)
	}
}

// RetainedFinishedReplicas is the number of finished replicas kept per service for troubleshooting.
// The limit is needed because a service can run for years.
const RetainedFinishedReplicas = 20
