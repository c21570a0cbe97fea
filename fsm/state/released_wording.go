package state

import (
	"fmt"

	"llmos/fsm/stateversion"
)

// UsesReleasedWording reports whether stored text must have the wording of state versions before
// stateversion.PlainText. A state without a cluster record counts as the first release.
func (t *Txn) UsesReleasedWording() bool { return !t.Supports(stateversion.PlainText) }

// Textf formats text that can end up in a record, such as an event message or a job's reason. Such
// text is part of the state hash, so servers of different releases must produce the same bytes.
// Before stateversion.PlainText, Textf uses the released wording of format.
func (t *Txn) Textf(format string, args ...any) string {
	if released := t.Text(format); released != format {
		return fmt.Sprintf(released, args...)
	}
	return fmt.Sprintf(format, args...)
}

// Text returns text unchanged, because a reader of a State stores no text. See Txn.Text.
func (s *State) Text(text string) string { return text }

// Text is like Textf for text without arguments. Pass only constant text, never input from a command.
func (t *Txn) Text(text string) string {
	if t.UsesReleasedWording() {
		if released, ok := releasedWording[text]; ok {
			return released
		}
	}
	return text
}

// releasedWording maps the current format of stored text to its format before stateversion.PlainText. The
// values are frozen: changing one changes the state hash that an old log produces. Both formats of
// an entry take the same arguments. A key applies to every call of Textf or Text with that format.
var releasedWording = map[string]string{
	// fsm/admit.go
	"the name %q is already used by the %s job %s":                                    "a job named %q is still %s as %s",
	"the cluster already has %d unfinished jobs and cannot accept more":               "the cluster has %d unfinished jobs already",
	"the cluster has reached the limit of %d distinct job names":                      "the cluster has seen %d names of jobs already",
	"reservation %s is a maintenance window and cannot run jobs":                      "reservation %s is a maintenance window: nothing runs there",
	"queue %s has child queues and cannot accept jobs itself":                         "queue %s has queues below it, which take its jobs",
	"priority %d exceeds the maximum priority of queue %s":                            "priority %d is more than queue %s allows",
	"queue %s allows %d pending jobs and already has %d, so it cannot accept %d more": "queue %s may have %d jobs waiting, and %d wait already: no room for %d more",
	"pending": "waiting",

	// fsm/apply_artifact.go
	"version %d of artifact %s was published from %s":                                  "version %d of artifact %s is there, from %s",
	"artifact %s belongs to queue %s and is not shared with queue %s":                  "artifact %s belongs to queue %s, and queue %s may not use it",
	"version %d of artifact %s is lost because its last copy, on node %s, is gone: %s": "version %d of artifact %s is lost: no node holds it any more; %s was the last: %s",

	// fsm/apply_artifact_change.go
	"artifact %s and its %d versions were":     "artifact %s was, with %d versions,",
	"unique version with the digest prefix %x": "single version whose digest begins with %x",

	// fsm/apply_checkpoint.go
	"checkpoint %s of rank %d was rejected: %s":                                      "checkpoint %s of rank %d was refused: %s",
	"checkpoint saved at step %d":                                                    "step %d is saved; another attempt goes on from it",
	"node %s no longer has a valid copy of the checkpoint of rank %d at step %d: %s": "node %s has no good copy of rank %d's step %d: %s",
	"the checkpoint at step %d of rank %d is lost: no node has a copy":               "step %d of rank %d is lost: no node holds it any more",

	// fsm/apply_evict.go
	"attempt %d was %s":                "attempt %d is %s",
	"capacity for %s is reserved %s%s": "room for %s is kept %s%s",
	" (to free capacity for job %s)":   " for job %s",

	// fsm/apply_job.go
	"job array of size %d":           "runs in %d copies",
	"%d array jobs of %s each":       "%d copies of %s",
	"%s per run, on the schedule %s": "copies of %s at %s",
	"runs on the schedule %s":        "starts copies at %s",
	"%s per replica":                 "replicas of %s",

	// fsm/apply_job_change.go
	"dependency count %d":                   "waits for %d jobs",
	"moved ahead of the owner's other jobs": "before its owner's other jobs",

	// fsm/apply_node.go
	"node %s rebooted":           "node %s has started again",
	"node %s is reachable again": "node %s answers again",
	"node %s reported a change in its capacity, devices or configuration": "node %s reports other capacity, devices or details",
	"node %s is unschedulable: %s":                                        "node %s takes no new work: %s",
	"node %s is schedulable again":                                        "node %s takes new work again",
	"the health of device %s changed from %s to %s%s":                     "device %s went from %s to %s%s",
	"node %s was removed, so the resources of rank %d were released":      "node %s was removed; what rank %d held is gone with it",
	"the node was removed":                                                "it was removed",
	"unreachable":                                                         "silent",

	// fsm/apply_queue.go
	"queues changed%s: %s": "%[2]s%[1]s",

	// fsm/apply_report.go
	"the node reported that the lost rank %d has exited, so its resources were released": "the node answered for rank %d; what it held is free",
	"the first task started":                            "the first task runs",
	"rank %d was lost: its node no longer has the task": "rank %d: the node lost the task",
	"rank %d was stopped by its node":                   "rank %d: stopped by its node",
	"rank %d was killed by signal %d":                   "rank %d: signal %d",
	"rank %d exited with code %d":                       "rank %d: exit %d",
	"rank %d could not start":                           "rank %d: could not start",
	"rank %d was lost with node %s; its resources stay allocated until the node is reachable again": "rank %d was lost with node %s; what it holds stays taken until the node answers",
	"rank %d was lost with node %s": "rank %d: node %s was lost",
	"output %s was not recorded":    "its output %s was not recorded",

	// fsm/apply_reservation.go
	"%s %s was created%s for %s from %s to %s%s":                  "%s %s%s sets %s aside from %s to %s%s",
	"reservation %s ended because its only node, %s, was removed": "reservation %s has ended: its only node %s was removed",
	"node %s is no longer drained and accepts new tasks":          "node %s takes new work again",
	"node %s was drained%s and accepts no new tasks%s%s":          "node %s was drained%s and takes no new work%s%s",
	"; running tasks will be stopped at %s":                       "; its tasks are stopped at %s",

	// fsm/apply_scheduler_config.go
	"scheduler configuration changed%s: %s": "scheduling policy%s: %s",

	// fsm/apply_service.go
	"scaled to zero until a request arrives":            "sleeps until a request comes",
	"maintaining 1 replica":                             "keeps 1 replica",
	"maintaining %d replicas":                           "keeps %d replicas",
	"service updated%s without restarting its replicas": "changed%s; its replicas stay",
	"revision %d replaces revision %d%s":                "revision %d takes the place of revision %d%s",
	"replica range changed to %d-%d%s; %s":              "has %d to %d replicas from now on%s, and %s",
	"the service no longer needs this replica":          "its service needs it no more",
	"%s (previously %d): %s":                            "%s instead of %d: %s",
	"is being tested on canary replicas":                "is tried on a few replicas",
	"is being rolled out":                               "takes over one replica after the other",
	"is fully rolled out":                               "has taken over",
	"rolled back: revision %d restores revision %d: %s": "revision %d is what revision %d was: %s",

	// fsm/attempt.go
	"%s; earlier failure: %s":                          "%s; before that, %s",
	"all tasks succeeded":                              "every task succeeded",
	"attempt %d ended (%s); waiting to be rescheduled": "attempt %d ended (%s); waits for another placement",
	"%s; retries left: %d":                             "%s; %d retries left",

	// fsm/child_jobs.go
	"job %s: %s":               "copy %s: %s",
	"all array jobs succeeded": "every copy succeeded",
	"%d of %d array jobs failed or were cancelled": "%d of %d copies failed or were cancelled",
	"skipped the run scheduled for %s: %s":         "no copy was started for %s: %s",
	"started run %s, scheduled for %s":             "copy %s was started for %s",
	"the previous run has not finished":            "the one before has not finished",

	// fsm/dependencies.go
	"waiting to be scheduled":       "waits for a placement",
	"dependency not met: job %s %s": "job %s, for which it waited, %s",
	"no longer exists":              "is gone",
	"waiting for job %s to finish":  "waits for job %s to end",
	"waiting for jobs %s to finish": "waits for jobs %s to end",

	// fsm/inputs.go
	"the cluster's state version does not support artifacts yet": "this cluster's state version does not know artifacts yet",
	"version %d of artifact %s is lost: no node has a copy":      "version %d of artifact %s is lost: no node holds it any more",

	// fsm/outputs.go
	"artifact %s reached the limit of %d job array results, so the oldest results, from %s, are being deleted": "artifact %s has %d results of arrays: the oldest, those of %s, make room",
	"%s; outputs of %d other tasks were also not stored":                                                       "%s; so it is with %d other tasks",

	// fsm/repair.go
	"capacity for %s is reserved %s: %s":                                           "room for %s is kept %s: %s",
	"attempt %d reuses the reserved capacity for %d of %s and places %d elsewhere": "attempt %d keeps the room of %d of %s, and has %d elsewhere",
	"the capacity reserved for %s was released":                                    "the room that was kept for %s is given up",

	// fsm/replica.go
	"the replica is ready for requests":                       "it takes requests",
	"attempt %d is ending (%s)":                               "attempt %d ends (%s)",
	"not all tasks are running":                               "not all its tasks run",
	"health probes are failing":                               "its probes fail",
	"the replica is retiring and accepts no new requests: %s": "it takes no new requests: %s",
	"the replica is not ready: %s":                            "it takes no requests: %s",

	// fsm/resume.go
	"no reachable node has the checkpoint at step %d or an older one, so the attempt starts from the beginning": "no node that holds step %d answers, nor one that holds an older step: the attempt begins anew",
	"rank %d could not resume from this checkpoint":                                                             "rank %d could not go on from it",
	"rank %d could not resume from this checkpoint: %s":                                                         "rank %d could not go on from it: %s",
	"rank %d could not resume from step %d: %s":                                                                 "rank %d could not go on from step %d: %s",

	// fsm/spares.go
	"cannot create a spare for this attempt: %s": "it gets no spare in this attempt: %s",
	"spare %s replaces rank %d":                  "its spare %s takes the place of rank %d",
	"the spare replaced a rank of job %s":        "it has become a rank of %s",
	"job %s no longer needs this spare":          "%s needs it no more",

	// fsm/version.go
	"the cluster was upgraded to state version %d": "commands mean what state version %d says",

	// fsm/access/change.go
	"access was closed: certificates without a user record are now rejected%s": "certificates that have not called yet open nothing any more%s",
	"the access policy was replaced and now has %d grants%s":                   "%d grants say who may do what%s",

	// fsm/access/job_owner.go
	"owner changed from %s to %s%s": "%[2]s became the owner in place of %[1]s%[3]s",
	"(none)":                        "nobody",

	// fsm/access/keys.go
	"API key %s was created%s for %s": "access key %s%s opens %s",
	"API key %s was removed%s":        "access key %s was removed%s",

	// fsm/access/node_revocation.go
	"the access of node %s was revoked%s": "the agent of node %s was shut out%s",

	// fsm/access/provider.go
	"%s logged in through the identity provider for the first time": "%s has logged in through the identity provider for the first time",

	// fsm/access/tokens.go
	"join token %s was created for %s": "token %s admits %s",

	// fsm/access/users.go
	"user %s was renamed to %s%s":     "%s is now called %s%s",
	"%s was granted the role %s%s":    "%s becomes %s%s",
	"the role of %s %s was removed%s": "%s is nothing any more %s%s",

	// fsm/state/account.go
	"the node no longer reports this device": "the node no longer reports it",

	// fsm/state/checkpoint_retention.go
	"no step is complete":            "no step was saved by all",
	"the newest complete step is %d": "the newest that all have saved is step %d",
	"skipped the incomplete checkpoint at step %d: rank %d has saved it, but %s not; %s": "step %d is passed over, for rank %d has saved it and %s not; %s",

	// fsm/state/cluster.go
	"scheduling on the restored cluster was resumed%s": "the restored cluster places work again%s",

	// fsm/state/eviction.go
	"preempted by a higher-priority job":                             "preempted by a higher priority",
	"preempted because another queue reclaimed its quota":            "preempted: a queue took back its quota",
	"stopped to resize the job":                                      "stopped to run with another number of tasks",
	"stopped because a node is drained or reserved":                  "stopped because its node is drained or reserved",
	"preempted for fair share":                                       "preempted: its turn was over",
	"stopped because the job was about to run out of memory or disk": "stopped before it ran out of memory or disk",
	"stopped because the job hung":                                   "stopped because it hung",
	"stopped to move off a slow node":                                "stopped to leave a slow node",

	// fsm/state/repair_claim.go
	"the job lost a rank, and the other ranks are waiting for its replacement": "its gang lost a rank, and the processes of the others wait",
	"the job lost a node": "its gang lost a node",
}
