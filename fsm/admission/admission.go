// Package admission decides whether the cluster accepts a job.
//
// Admit is the last check on every path that stores a job. It sees the final spec.
// A Ticket from Admit is the only way to create a job record, or to give a record another spec or
// owner. The test TestJobsAreStoredOnlyThroughAdmission enforces that.
//
// The package is pure. The state machine and the API both use it.
package admission

import (
	"iter"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// Reader is the part of the replicated state that admission reads. State and Txn in package state
// both implement Reader.
type Reader interface {
	access.SecretReader
	state.QueueReader
	state.TaskReader
	Destination(user, name string) *pb.Destination
	Reservation(name string) *pb.Reservation
	Volume(id string) *pb.Volume
	FindVolume(name, queue, user string) *pb.Volume
	IsInnerQueue(name string) bool
	LeafQueuesBelow(name string, limit int) []string
	QueueCount(queue string) state.QueueCount
	UnfinishedJobByName(queue, name string) *pb.Job
	UnfinishedJobCount() int
	OutputWriters(path string) iter.Seq[string]
	MaxUnfinishedJobs() int
	HasJobName(name string) bool
	JobNameCount() int
	Text(text string) string
}

// Cluster is the state against which a job is admitted.
type Cluster struct {
	State  Reader
	Users  *access.Table // built from State
	TimeMS int64
	Stage  Stage
}

// A Stage is a place where Admit runs.
type Stage int

const (
	// Commit is the state machine. Before stateversion.Admission, it applies only the released rules.
	Commit Stage = iota
	// Proposal is the API before it proposes a command. It leaves the queue's limits to Commit, which
	// rejects each job of a batch separately.
	Proposal
	// DryRun is the API when it plans a job. It ignores the names and the number of other jobs.
	DryRun
)

// Request describes a job as it would be stored.
type Request struct {
	Origin Origin
	Spec   *pb.JobSpec
	Owner  string          // user ID
	Limit  *pb.RightsLimit // see Job.limit

	// Source is the job that changes, or the job whose spec defines the new job. It is nil for a
	// Submission.
	Source *pb.Job

	Actor  string // for a change: the user who requests it
	TaskID string // the task that submits the spec, if any

	// Reorders is true for a change of the dependencies or of the number of parallel runs.
	Reorders bool

	FromQueue string // for a Move: the queue that the job leaves
	Pending   int    // for a Move: the number of pending jobs that move

	personal personalGrant // set by Admit
}

// For returns the request for spec with the owner and the limit of a stored job.
func For(origin Origin, job *pb.Job, spec *pb.JobSpec) Request {
	return Request{Origin: origin, Spec: spec, Owner: job.User, Limit: job.Limit, Source: job}
}

// Admit returns a ticket for a job, or the first rule that the job violates. A submission is also
// rejected if a job that is defined inside it could never be admitted.
func Admit(cluster Cluster, request Request) (Ticket, *pb.Fault) {
	personal, f := grantPersonalSecrets(cluster.State, request)
	if f != nil {
		return Ticket{}, f
	}
	request.personal = personal
	rules, innerRules := selectRules(cluster, request)
	if f := newCheck(cluster, request).run(rules); f != nil {
		return Ticket{}, f
	}
	if innerRules != 0 {
		if f := checkInnerJobs(cluster, request, innerRules); f != nil {
			return Ticket{}, f
		}
	}
	return Ticket{spec: request.Spec, owner: request.Owner, limit: request.Limit, personal: personal}, nil
}

// selectRules returns the rules for a job and for the jobs that are defined inside it.
func selectRules(cluster Cluster, request Request) (own, inner ruleSet) {
	origin := request.Origin
	own = rulesByOrigin[origin].current
	if request.Reorders {
		own |= outputRules
	}
	switch {
	case cluster.Stage == Proposal:
		own &= rightsRules | deadlineRule | ownOutputsRule
	case cluster.Stage == DryRun:
		own &^= usageRules
	case !cluster.State.Supports(stateversion.Admission):
		return rulesByOrigin[origin].released, 0
	case !cluster.State.Supports(stateversion.SeparateOutputs):
		own &^= outputRules
	}
	if origin != Submission {
		return own, 0
	}
	return own, own &^ usageRules
}

func checkInnerJobs(cluster Cluster, owner Request, rules ruleSet) *pb.Fault {
	for field, inner := range subjobs.All(owner.Spec) {
		request := owner
		request.Spec = subjobs.Derive(owner.Spec, inner)
		if f := newCheck(cluster, request).run(rules); f != nil {
			return subjobs.WrapFault(field, inner, f)
		}
	}
	return nil
}

// CheckReleasedEvaluation applies the rules that state version 8 has for the definition of an
// evaluation. It accepts every spec from stateversion.Admission on, because Admit checks inner jobs.
func CheckReleasedEvaluation(r Reader, spec *pb.JobSpec, owner string) *pb.Fault {
	if r.Supports(stateversion.Admission) {
		return nil
	}
	return newCheck(Cluster{State: r}, Request{Spec: spec, Owner: owner}).run(secretsRule | destinationRule)
}
