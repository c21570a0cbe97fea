package admission

import (
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// A Ticket proves that Admit accepted a spec for an owner. The zero value has no spec.
type Ticket struct {
	spec  *pb.JobSpec
	owner string
	limit *pb.RightsLimit

	personal personalGrant
}

// Spec returns the admitted spec, which must not be modified.
func (t Ticket) Spec() *pb.JobSpec { return t.spec }

// PersonalSecrets returns the admitted value of Job.personal_secrets, which must not be modified.
func (t Ticket) PersonalSecrets() []string { return t.personal.names }

// NewJob returns the record of a new pending job.
func (t Ticket) NewJob(id string) *pb.Job {
	job := &pb.Job{Id: id, Spec: t.spec, User: t.owner, Limit: t.limit, State: pb.JobState_JOB_STATE_PENDING, RetriesLeft: t.spec.Retries}
	t.personal.store(job)
	return job
}

// SetSpec stores the admitted spec and limit in job, which must be a mutable copy.
func (t Ticket) SetSpec(job *pb.Job) {
	job.Spec = t.spec
	job.Limit = t.limit
	t.personal.store(job)
}

// SetOwner stores the admitted owner and limit in job, which must be a mutable copy.
func (t Ticket) SetOwner(job *pb.Job) {
	job.User = t.owner
	job.Limit = t.limit
	t.personal.store(job)
}

// ForElements returns the ticket that all elements of an admitted array share.
func (t Ticket) ForElements() Ticket {
	t.spec = proto.CloneOf(t.spec)
	t.spec.Array = nil
	t.spec.Resume = nil
	return t
}

// WithResume returns the ticket for an element that starts from its own checkpoint, or from scratch
// if resume is nil.
func (t Ticket) WithResume(resume *pb.ResumeSpec) Ticket {
	t.spec = proto.CloneOf(t.spec)
	t.spec.Resume = resume
	return t
}
