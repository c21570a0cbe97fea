package state

import (
	"errors"
	"fmt"
)

// maxViolations is the maximum number of violations that CheckInvariants reports.
const maxViolations = 20

// invariants lists the properties of every committed state, in the order in which they are checked.
// The numbers appear in error messages and must not be reused.
var invariants = []struct {
	name string
	what string
	hold func(*invariantChecker)
}{
	{"I1", "nodes and resource accounts correspond one to one; 0 <= allocated <= capacity for CPU and memory; " +
		"an account is available if and only if its node is ready, and its capacity is the reported capacity " +
		"or the allocated amount, whichever is larger", checkAccounts},
	{"I2", "a device account has 0 to 1,000 shares and 0 to capacity bytes allocated; device accounts are sorted and unique; " +
		"each device of a node has an account, which is available if and only if the device is healthy", checkDevices},
	{"I3", "for every node and device, the sum of the allocations equals the allocated amount in the account: " +
		"free + allocated + unavailable = capacity", checkAllocationSums},
	{"I4", "a node's allocated ports are sorted and unique", checkPorts},
	{"I5", "every live task has exactly one allocation, which matches its job, epoch and node; " +
		"every other allocation belongs to a lost task and is fenced until its node is reachable", checkTaskAllocations},
	{"I6", "an exclusively allocated device has exactly one allocation", checkExclusiveDevices},
	{"I7", "a job's epoch equals the epoch of its latest attempt; epochs count up from 1, " +
		"with no gap among the latest 2,000; every attempt except the latest has ended", checkEpochs},
	{"I8", "a job is running or stopping if and only if it has an active attempt or is an unfinished job array or service; " +
		"a stopping job has a stop request; a job is scheduled if and only if it is an unfinished cron job", checkJobStates},
	{"I9", "a live attempt has a live task and no failed, stopped or lost task; the live tasks of an ending attempt " +
		"have a stop request; an ended attempt has no live task; the latest attempt has a task for every rank", checkAttempts},
	{"I10", "a finished job has a finish time and no allocations except those of lost tasks; an unfinished job has no finish time", checkFinishedJobs},
	{"I11", "the indexes match the tables", checkIndexes},
	{"I12", "the state hash matches the records", checkHash},
	{"I13", "a record's key matches its fields; a job's number is below the next number for its name; a request record matches its job's request ID", checkIdentities},
	{"I14", "no record is newer than the state", checkNoFutureRecords},
	{"I15", "at most 64 events are stored for each job, each node and the cluster", checkEvents},
	{"I16", "a join token has both a user and a time of use, or neither", checkTokens},
	{"I17", "unfinished jobs in a queue have unique names, except for generated names and child jobs", checkUniqueJobNames},
	{"I18", "a capacity claim belongs to an unfinished job without a live attempt, has an expiry time, and refers to existing nodes", checkClaims},
	{"I19", "a queue's parent exists and matches the queue's name; child quotas do not exceed the parent's quota; unfinished jobs are in " +
		"leaf queues, and the default queue is a leaf queue", checkQueues},
	{"I20", "only pending jobs are blocked, and each blocking job exists, is a dependency in the spec and is listed once", checkBlockedJobs},
	{"I21", "a child job has a parent whose counters match its children; a parent is never placed; an unfinished job array " +
		"has all its array jobs, and a finished job array has no unfinished array job", checkChildJobs},
	{"I22", "a reservation is not empty, refers to existing nodes, and ends after it starts", checkReservations},
	{"I23", "recorded usage is not negative and not dated in the future; a job avoids at most 16 nodes", checkUsage},
	{"I24", "a checkpoint belongs to an attempt of an existing job and to a rank that saves checkpoints, and is stored on existing " +
		"nodes; the shards of a step are consistent; a job records its newest usable step; an attempt resumes from an earlier attempt", checkCheckpoints},
	{"I25", "an artifact's newest version and tagged versions exist; versions are stored on existing nodes; the inputs of unfinished jobs " +
		"exist and have the same content as at submission", checkArtifacts},
	{"I26", "a service's replica count is within its range, and its current revision is higher than earlier revisions; a replica belongs to " +
		"a revision of a service, and is ready if and only if all tasks of its live attempt are running and the first task is ready", checkServices},
	{"I27", "an API key has a secret and refers to an existing queue; a task's key ends with the attempt; API key names are unique within their scope", checkAccessKeys},
	{"I28", "a credential belongs to one user, and user names are unique", checkUsers},
	{"I29", "a secret is encrypted, has a name and a version, and belongs to its user, the root or an existing queue", checkSecrets},
	{"I30", "an enrollment is marked as absent exactly while its node is not registered, and a node has the queue limit of its enrollment", checkEnrollments},
	{"I31", "a notification belongs to a destination, whose count matches the outbox; the outbox is within its limits", checkOutbox},
	{"I32", "a pool host belongs to a pool, and has a registered node exactly while it is in the state JOINED", checkPoolHosts},
	{"I33", "a volume belongs to an existing queue and has its versions; the volumes of unfinished jobs exist; " +
		"a live task without a stop request is the writer of its volumes", checkVolumes},
	{"I34", "the rounds of a job follow its oldest snapshot without a gap and have all their parts; no other part is stored", checkSiteRuns},
}

// invariantChecker collects the invariant violations of one state.
type invariantChecker struct {
	s          *State
	name       string
	violations []error
	sum        *hashSum // state hash recomputed by checkIndexes; nil if the state was not rebuilt
}

func (c *invariantChecker) fail(format string, args ...any) {
	if len(c.violations) < maxViolations {
		c.violations = append(c.violations, fmt.Errorf("%s: "+format, append([]any{c.name}, args...)...))
	}
}

// CheckInvariants checks all invariants and returns up to maxViolations violations, each prefixed
// with the invariant's number. It returns nil if all invariants hold. CheckInvariants scans the
// whole state, so it suits tests, status requests and restores, but is too slow to run for every
// log entry.
func CheckInvariants(s *State) error {
	c := &invariantChecker{s: s}
	for _, inv := range invariants {
		c.name = inv.name
		inv.hold(c)
	}
	return errors.Join(c.violations...)
}
