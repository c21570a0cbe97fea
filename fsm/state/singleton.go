package state

import pb "llmos/proto/llmos/v1"

// SlurmNameOption is the key in SlurmSpec.options of the name that Slurm's commands show.
const SlurmNameOption = "job-name"

// IsSameSingleton reports whether two jobs have the same names and queue. A singleton job waits for
// such jobs of its owner.
func IsSameSingleton(a, b *pb.JobSpec) bool {
	slurmName := func(spec *pb.JobSpec) string { return spec.GetSlurm().GetOptions()[SlurmNameOption] }
	return JobName(a) == JobName(b) && JobQueue(a) == JobQueue(b) && slurmName(a) == slurmName(b)
}
