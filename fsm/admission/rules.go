package admission

import (
	"fmt"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// An Origin is a way in which a job is created or changed.
type Origin int

const (
	// Submission is a job, array, cron job or service from a user, a task or a Slurm command.
	Submission Origin = iota
	// CronRun is one run of a cron job.
	CronRun
	// OwnedService is a service in the spec of a job.
	OwnedService
	// Evaluation is the job for one checkpoint.
	Evaluation
	// Spare is a warm spare of a gang.
	Spare
	// Replica is a replica of an admitted service.
	Replica
	// ServiceUpdate is a new spec for a running service.
	ServiceUpdate
	// Move is a change of the queue.
	Move
	// Transfer is a change of the owner.
	Transfer
	// PriorityRaise is a change to a higher priority.
	PriorityRaise
	// PriorityCut is a change to a priority that is not higher.
	PriorityCut
	// Extension is a change that allows a job more time or more replicas.
	Extension
	// Adjustment is any other change, such as a hold. It gives the job nothing new.
	Adjustment
)

// A ruleSet has one bit for each rule. The rules run in the order of the bits.
type ruleSet uint

const (
	roleRule ruleSet = 1 << iota
	accountRule
	storeRule
	reservationAccessRule
	deadlineRule
	secretsRule
	destinationRule
	queueRule
	pendingRule
	nameRule
	jobCountRule
	nameCountRule
	reservationRule
	ownOutputsRule
	otherOutputsRule
	volumesRule
)

const (
	// rightsRules depend on the owner.
	rightsRules = roleRule | accountRule | storeRule | reservationAccessRule
	// usageRules depend on the other jobs, so a rejected job can be accepted later.
	usageRules = pendingRule | nameRule | jobCountRule | nameCountRule | otherOutputsRule
	// outputRules apply from stateversion.SeparateOutputs on.
	outputRules = ownOutputsRule | otherOutputsRule

	newJobRules  = queueRule | usageRules&^outputRules | reservationRule
	submitRules  = secretsRule | destinationRule | newJobRules
	updateRules  = submitRules &^ usageRules
	replicaRules = pendingRule | jobCountRule
	moveRules    = secretsRule | queueRule | pendingRule | nameRule
)

// rulesByOrigin lists the rules that apply from stateversion.Admission on, and the rules of the
// earlier state versions. Never change the released rules. docs/reference/permissions.md has the
// same table.
var rulesByOrigin = [...]struct{ current, released ruleSet }{
	Submission: {rightsRules | deadlineRule | submitRules | outputRules | volumesRule, submitRules},
	// A run with a missing secret starts and fails, which notifies the owner.
	CronRun:      {rightsRules | queueRule | replicaRules | otherOutputsRule | volumesRule, queueRule | replicaRules},
	OwnedService: {rightsRules | secretsRule | newJobRules | volumesRule, secretsRule | newJobRules},
	Evaluation:   {rightsRules | secretsRule | newJobRules | volumesRule, secretsRule | newJobRules},
	Spare:        {rightsRules | secretsRule | newJobRules, newJobRules},
	// An admitted service keeps its replicas after its owner has lost access.
	Replica:       {replicaRules, replicaRules},
	ServiceUpdate: {rightsRules | updateRules | volumesRule, updateRules},
	Move:          {rightsRules | moveRules | volumesRule, moveRules},
	Transfer:      {rightsRules | queueRule | volumesRule, 0},
	PriorityRaise: {rightsRules | secretsRule | queueRule, secretsRule | queueRule},
	PriorityCut:   {secretsRule | queueRule, secretsRule | queueRule},
	Extension:     {rightsRules | volumesRule, 0},
	Adjustment:    {},
}

// A check applies rules to one job.
type check struct {
	Cluster
	Request
	queue string
	owner *access.User // the rights of the job; set only if a rule needs them
}

func newCheck(cluster Cluster, request Request) *check {
	return &check{Cluster: cluster, Request: request, queue: state.JobQueue(request.Spec)}
}

// run returns the first violation of the given rules.
func (c *check) run(rules ruleSet) *pb.Fault {
	if rules&rightsRules != 0 {
		if f := c.resolveOwner(); f != nil {
			return f
		}
	}
	for rule := roleRule; rule <= rules; rule <<= 1 {
		if f := c.runRule(rules & rule); f != nil {
			return f
		}
	}
	return nil
}

// runRule uses a switch, because a table of functions would move every check to the heap.
func (c *check) runRule(rule ruleSet) *pb.Fault {
	switch rule {
	case roleRule:
		return c.checkRole()
	case accountRule:
		return c.checkAccounts()
	case storeRule:
		return c.checkStore()
	case reservationAccessRule:
		return c.checkReservationAccess()
	case deadlineRule:
		return c.checkDeadline()
	case secretsRule:
		return access.CheckJobSecrets(c.State, c.Spec, c.personal.names)
	case destinationRule:
		return c.checkDestination()
	case queueRule:
		return c.checkQueue()
	case pendingRule:
		return c.checkPendingLimit()
	case nameRule:
		return c.checkName()
	case jobCountRule:
		return c.checkJobCount()
	case nameCountRule:
		return c.checkNameCount()
	case reservationRule:
		return c.checkReservation()
	case ownOutputsRule:
		return c.checkOwnOutputs()
	case otherOutputsRule:
		return c.checkOtherOutputs()
	case volumesRule:
		return c.checkVolumes()
	}
	return nil
}

// reject returns an error in the wording of the cluster's state version, because the message can be
// stored as the reason for a skipped job.
func (c *check) reject(kind pb.ErrorKind, field, hint, format string, args ...any) *pb.Fault {
	return &pb.Fault{Kind: kind, Field: field, Hint: hint, Message: fmt.Sprintf(c.State.Text(format), args...)}
}
