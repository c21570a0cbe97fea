package fsm

import (
	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// actor identifies the user and the queue on whose behalf a command refers to jobs and artifacts.
type actor struct {
	user, queue string
	limit       *pb.RightsLimit
	job         *pb.Job // set if the actor is a stored job
}

// jobActor returns the actor for the inputs and outputs of a stored job.
func jobActor(job *pb.Job) actor {
	return actor{user: job.User, queue: state.JobQueue(job.Spec), limit: access.JobLimit(job), job: job}
}

// submitter returns the actor of a SubmitJob command.
func submitter(c *pb.SubmitJob) actor {
	return actor{user: c.User, queue: state.JobQueue(c.Spec), limit: c.Limit}
}

// accessCache holds the access table between commands, because building the table reads all users.
type accessCache struct {
	version state.TxnAccessVersion
	table   *access.Table
}

// accessTable returns the current users and roles.
func (a *applier) accessTable() *access.Table {
	version := a.txn.AccessVersion()
	if a.access.table == nil || a.access.version != version {
		*a.access = accessCache{version: version, table: access.NewTable(a.txn)}
	}
	return a.access.table
}

// rightsOf returns the current rights of an actor.
func (a *applier) rightsOf(by actor) *access.User {
	return a.accessTable().Actor(by.user, by.limit)
}

// findReferencedJob resolves the job ID or name in an after or resume field.
func (a *applier) findReferencedJob(idOrName string, by actor) *pb.Job {
	if !a.txn.Supports(stateversion.Tenants) {
		return a.txn.FindJob(idOrName)
	}
	return access.FindReferencedJob(a.txn, idOrName, by.queue, by.user, func() *access.User { return a.rightsOf(by) })
}

// checkCanUseData returns an error unless the actor may read the checkpoints of jobs in queue.
func (a *applier) checkCanUseData(by actor, queue string) *pb.Fault {
	if !a.txn.Supports(stateversion.Tenants) || queue == by.queue || access.Allow(a.rightsOf(by), access.UseData, queue, "") {
		return nil
	}
	return a.dataDeniedError(by, queue)
}

func (a *applier) dataDeniedError(by actor, queue string) *pb.Fault {
	table := a.accessTable()
	return table.DeniedError(table.Actor(by.user, by.limit), access.UseData, queue)
}
