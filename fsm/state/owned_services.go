package state

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

// A job and the services that it owns form a run. The services start with the job, and stop when
// the job finishes.

// OwnedServices returns the services that a job owns, in the order of the job's spec. Services that
// have been archived are missing.
func (s *State) OwnedServices(j *pb.Job) []*pb.Job {
	if len(j.GetSpec().GetServices()) == 0 { // saves an index lookup for most jobs
		return nil
	}
	return slices.Collect(s.OwnedJobs(OwnerLink{j.Id, Service}))
}

// RunOwnerID returns the ID of the job that owns a service, or that owns the service of a replica.
// It returns "" for any other job.
func RunOwnerID(j *pb.Job) string {
	if j.GetReplica() != nil {
		return j.Replica.OwnerId
	}
	return j.GetServing().GetOwner().GetJobId()
}

// MaxActiveReplicas returns the number of active replicas up to which a service may start replicas.
// It allows twice the maximum, because replicas on unreachable nodes are replaced but may come back.
func MaxActiveReplicas(v *pb.ServiceSpec) int32 {
	return 2*v.ReplicasMax + max(v.Rollout.GetSurge(), 1) + v.Rollout.GetCanary()
}

// IsActiveReplica reports whether an unfinished replica is neither retiring nor stopping.
func IsActiveReplica(j *pb.Job) bool { return !j.StopRequested && j.Replica.GetRetireMs() == 0 }
