package api

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/indices"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/slurm"
	"llmos/server/keyring"
)

// This file encrypts the script and the environment of a Slurm job, and delivers them to the job's
// first task. They travel like secrets, so no assignment, journal or API response contains them.

// payloadAssociatedData keeps an encrypted payload from being decrypted as another kind of secret.
var payloadAssociatedData = []byte("slurm payload")

// keyHolder is the part of a Backend that has the cluster's keys.
type keyHolder interface{ KeyManager() *keyring.Manager }

// sealPayload stores the encrypted payload of req in c.
func (s *clusterService) sealPayload(req *pb.SubmitJobRequest, c *pb.SubmitJob) (err error) {
	isBatch, size := req.Spec.GetSlurm().GetBatch(), len(req.Payload)
	switch {
	case !isBatch && size == 0:
		return nil
	case !isBatch:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "only a Slurm batch job can have a payload").At("payload", 0)
	case size == 0:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request lacks the job's script and environment, which llmos does not return to clients").
			Hint("submit the script with llmos sbatch").At("payload", 0)
	case size > limits.SlurmPayloadBytes:
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the compressed script and environment are %d bytes long; the limit is %d", size, limits.SlurmPayloadBytes).
			Hint("move large data from the script into a file").At("payload", 0)
	}
	keys, ok := s.b.(keyHolder)
	if !ok {
		return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the server has no key with which to encrypt the job's environment")
	}
	if c.SealedPayload, err = keys.KeyManager().EncryptSecret(req.Payload, payloadAssociatedData); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot encrypt the job's environment: %w", err)
	}
	return nil
}

// slurmTaskFiles returns the allocation and the payload for rank 0 of a Slurm job.
func slurmTaskFiles(st *state.State, keys *keyring.Manager, job *pb.Job) ([]*pb.SecretValue, error) {
	allocation, err := proto.Marshal(describeSlurmAllocation(st, job))
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot encode the allocation of job %s: %w", job.Id, err)
	}
	files := []*pb.SecretValue{{Name: slurm.AllocationFile, Value: allocation}}
	if !job.Spec.Slurm.Batch {
		return files, nil
	}
	payload, err := keys.DecryptSecret(cmp.Or(st.Job(job.Parent), job).SealedPayload, payloadAssociatedData)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot decrypt the script of job %s: %w", job.Id, err).Hint("submit the script again")
	}
	return append(files, &pb.SecretValue{Name: slurm.PayloadFile, Value: payload}), nil
}

func describeSlurmAllocation(st *state.State, job *pb.Job) *pb.SlurmAllocation {
	a := &pb.SlurmAllocation{Spec: job.Spec.Slurm, Number: job.Number, Queue: state.JobQueue(job.Spec), Cluster: st.Cluster().GetName(),
		Restarts: st.RestartCount(job), TimeLimitMs: job.Spec.TimeLimitMs, GraceMs: job.Spec.Roles[0].GraceMs}
	if parent := st.Job(job.Parent); parent.GetSpec().GetArray() != nil {
		a.ArrayNumber, a.ArrayIndex, a.ArrayIndices = parent.Number, job.ArrayIndex, indices.Of(parent.Spec.Array).String()
	}
	for task := range st.JobTasks(job.Id, job.Epoch) {
		i := slices.IndexFunc(job.Spec.Roles, func(r *pb.RoleSpec) bool { return r.Name == task.Role })
		node := st.Node(task.NodeId)
		allocation := st.Allocation(task.Id)
		a.Nodes = append(a.Nodes, &pb.SlurmNode{Name: node.GetName(), Host: rankaddr.Host(node), Port: slurm.StepPort(allocation),
			Tasks: job.Spec.Slurm.RoleTasks[i], Cpus: slurm.WholeCPUs(allocation.GetCpuMilli()), Gpus: int32(len(allocation.GetDevices()))})
	}
	return a
}
