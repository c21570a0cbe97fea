package access

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/registryauth"
)

// FindRegistryLogins returns the secret with which the tasks of a role pull images, or nil. The steps of a Slurm script can
// name any image.
func FindRegistryLogins(r SecretReader, job *pb.Job, role string) *pb.Secret {
	if state.RegistryImage(job.GetSpec(), role) == "" && job.GetSpec().GetSlurm() == nil {
		return nil
	}
	return FindSecret(r, state.JobQueue(job.Spec), registryauth.SecretName)
}
