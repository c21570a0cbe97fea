package state

import (
	"strconv"
	"strings"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// maxJobsForIndexCheck is the largest number of unfinished jobs for which invariants I11 and I12
// are checked, because the check builds a second state in memory. For a larger state, the hash is
// still verified whenever a snapshot is read.
const maxJobsForIndexCheck = 100_000

// checkIndexes rebuilds the state from its records and compares the indexes of both states.
func checkIndexes(c *invariantChecker) {
	if c.s.unfinished.Len() > maxJobsForIndexCheck {
		return
	}
	r := NewRestorer()
	for rec := range c.s.SnapshotRecords() {
		if err := r.Add(rec); err != nil {
			c.fail("cannot rebuild the state from its records: %v", err)
			return
		}
	}
	want := r.Finish(c.s.index, c.s.timeMS)
	c.sum = &want.hash
	checkIndexEqual(c, "over", c.s.finishedByOrder, want.finishedByOrder)
	checkIndexEqual(c, "unfinished", c.s.unfinished, want.unfinished)
	checkIndexEqual(c, "active", c.s.active, want.active)
	checkIndexEqual(c, "finished", c.s.finishedByTime, want.finishedByTime)
	checkIndexEqual(c, "jobNames", c.s.jobNames, want.jobNames)
	checkIndexEqual(c, "takenNames", c.s.takenNames, want.takenNames)
	checkIndexEqual(c, "outputWriters", c.s.outputWriters, want.outputWriters)
	checkIndexEqual(c, "tallies", c.s.taskCounts, want.taskCounts)
	checkIndexEqual(c, "nodeTasks", c.s.nodeTasks, want.nodeTasks)
	checkIndexEqual(c, "nodeNames", c.s.nodeNames, want.nodeNames)
	checkIndexEqual(c, "attemptKeys", c.s.attemptKeys, want.attemptKeys)
	checkIndexEqual(c, "requestTimes", c.s.requestTimes, want.requestTimes)
	checkIndexEqual(c, "queueCounts", c.s.queueCounts, want.queueCounts)
	checkIndexEqual(c, "claims", c.s.claims, want.claims)
	checkIndexEqual(c, "volumeNames", c.s.volumeNames, want.volumeNames)
	checkIndexEqual(c, "nodeVolumes", c.s.nodeVolumes, want.nodeVolumes)
	checkIndexEqual(c, "volumeJobs", c.s.volumeJobs, want.volumeJobs)
	checkIndexEqual(c, "cronJobs", c.s.cronJobs, want.cronJobs)
	checkIndexEqual(c, "hookHolds", c.s.hookHolds, want.hookHolds)
	checkIndexEqual(c, "owned", c.s.owned, want.owned)
	checkIndexEqual(c, "openCopies", c.s.openChildren, want.openChildren)
	checkIndexEqual(c, "dependents", c.s.dependents, want.dependents)
	checkIndexEqual(c, "unsettled", c.s.propagations, want.propagations)
	checkIndexEqual(c, "nodeCheckpoints", c.s.nodeCheckpoints, want.nodeCheckpoints)
	checkIndexEqual(c, "checkpointTotals", c.s.checkpointTotals, want.checkpointTotals)
	checkIndexEqual(c, "stepSummaries", c.s.stepSummaries, want.stepSummaries)
	checkIndexEqual(c, "rankParts", c.s.rankParts, want.rankParts)
	checkIndexEqual(c, "finishedParts", c.s.finishedParts, want.finishedParts)
	checkIndexEqual(c, "coveredRanks", c.s.coveredRanks, want.coveredRanks)
	checkIndexEqual(c, "nodeArtifacts", c.s.nodeArtifacts, want.nodeArtifacts)
	checkIndexEqual(c, "inputJobs", c.s.inputJobs, want.inputJobs)
	checkIndexEqual(c, "services", c.s.services, want.services)
	checkIndexEqual(c, "replicas", c.s.replicas, want.replicas)
	checkIndexEqual(c, "pastReplicas", c.s.finishedReplicas, want.finishedReplicas)
	checkIndexEqual(c, "nodeAddrs", c.s.nodeAddrs, want.nodeAddrs)
}

// checkIndexEqual compares two indexes entry by entry. Records are compared by pointer, because an
// index must reference the same record as its table.
func checkIndexEqual[V comparable](c *invariantChecker, name string, got, want *btree.Tree[V]) {
	for d := range btree.Diff(got, want) {
		c.fail("index %s has %v at key %q (present: %t), expected %v (present: %t)", name, d.Old, d.Key, d.InOld, d.New, d.InNew)
		return
	}
}

func checkHash(c *invariantChecker) {
	if c.sum != nil && *c.sum != c.s.hash { // if sum is nil, I11 was skipped or has already failed
		c.fail("the state hash is %x, but the records hash to %x", c.s.hash.Bytes(), c.sum.Bytes())
	}
}

func checkIdentities(c *invariantChecker) {
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		name := JobName(j.Spec)
		if j.Parent != "" {
			_, number, _ := strings.CutLast(j.Id, "_")
			if n, err := strconv.ParseInt(number, 10, 32); err != nil || ChildJobID(j.Parent, int32(n)) != j.Id || n < 0 {
				c.fail("the ID of job %s does not match its parent %q", j.Id, j.Parent)
			}
			continue
		}
		_, number, _ := strings.CutLast(j.Id, "-")
		n, err := strconv.ParseUint(number, 10, 64)
		if err != nil || JobID(name, n) != j.Id {
			c.fail("the ID of job %s does not match its name %q", j.Id, name)
		}
		if next := lookupRecord(c.s.sequences, []byte(name)).GetNext(); n >= next {
			c.fail("the number of job %s is not below %d, the next number for its name", j.Id, next)
		}
		if j.RequestId != "" && !IsJobFinished(j.State) && c.s.RequestRecord(j.RequestId).GetJobId() != j.Id {
			c.fail("request ID %s of job %s has no request record", j.RequestId, j.Id)
		}
	}
	for r := range valuesWithPrefix(c.s.tasks.Root(), nil) {
		k := r.rec
		if TaskID(k.JobId, k.Epoch, k.Rank) != k.Id || c.s.Task(k.Id) != k {
			c.fail("the ID of task %s does not match rank %d of attempt %d of job %s", k.Id, k.Rank, k.Epoch, k.JobId)
		}
		if c.s.Attempt(k.JobId, k.Epoch) == nil {
			c.fail("task %s belongs to no attempt", k.Id)
		}
	}
}

func checkNoFutureRecords(c *invariantChecker) {
	newest := func(what, id string, index uint64) {
		if index > c.s.index {
			c.fail("%s %s was modified at log index %d, but the state is only at index %d", what, id, index, c.s.index)
		}
	}
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		newest("job", j.Id, max(j.ModifyIndex, j.SubmitIndex))
		if max(j.SubmittedMs, j.StartedMs, j.FinishedMs) > c.s.timeMS {
			c.fail("job %s has a timestamp later than the state's time", j.Id)
		}
	}
	for r := range valuesWithPrefix(c.s.tasks.Root(), nil) {
		newest("task", r.rec.Id, r.rec.ModifyIndex)
	}
	for n := range c.s.Nodes() {
		newest("node", n.Id, n.ModifyIndex)
	}
	for e := range decodedRecords(c.s.events.Root(), nil) {
		newest("event of", eventScope(e), e.Index)
	}
}

func checkEvents(c *invariantChecker) {
	scope, kept := "", 0
	report := func() {
		if kept > RetainedEvents {
			c.fail("too many events (%d) are stored for %s", kept, scope)
		}
	}
	for key := range keysWithPrefix(c.s.events.Root(), nil) {
		if of := firstKeyPart(key); of != scope {
			report()
			scope, kept = of, 0
		}
		kept++
	}
	report()
}

func checkTokens(c *invariantChecker) {
	for k := range c.s.Tokens() {
		if k.Role == pb.MemberRole_MEMBER_ROLE_UNSPECIFIED || len(k.SecretSha256) == 0 {
			c.fail("token %s has an invalid role (%s) or secret hash (%d bytes)", k.Id, EnumText(k.Role), len(k.SecretSha256))
		}
		if (k.UsedBy != "") != (k.UsedMs != 0) {
			c.fail("token %s must record both or neither of its user (%q) and its time of use (%d)", k.Id, k.UsedBy, k.UsedMs)
		}
	}
}
