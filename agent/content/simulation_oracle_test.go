//go:build !race

package content_test

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/reconcile"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// durabilityOracle checks the durability guarantees against the files on the nodes. The cluster
// must keep each job's last replicated step and every published artifact, unless injected faults
// destroy all copies.
type durabilityOracle struct {
	w          *simulation
	replicated map[string]*state.SavedStep // last replicated step, by job ID
	artifacts  map[string]chunk.Digest     // by NAME@VERSION
	versions   map[string]bool             // every NAME@VERSION that was published
	announced  map[string]bool             // every artifact NAME@VERSION that the servers have announced to a node that stores a copy
	surplus    map[[2]string]bool          // whether a node was last told that its copy of NAME@VERSION is surplus
	lastSeenAt map[chunk.Digest]string     // a file that recently had an intact copy
	saves      map[string][]checkpoint.Key // by job ID
	jobIDs     map[string]bool
	started    map[string]bool   // by task ID
	resumed    map[string]string // the step that the ranks resumed from, by attempt
	unlisted   map[string]bool   // IDs of the jobs whose last replicated step a restore removed from the state
}

func newDurabilityOracle(w *simulation) *durabilityOracle {
	return &durabilityOracle{w: w, replicated: map[string]*state.SavedStep{}, artifacts: map[string]chunk.Digest{}, versions: map[string]bool{},
		announced: map[string]bool{}, surplus: map[[2]string]bool{}, lastSeenAt: map[chunk.Digest]string{},
		saves:  map[string][]checkpoint.Key{},
		jobIDs: map[string]bool{}, started: map[string]bool{}, resumed: map[string]string{}, unlisted: map[string]bool{}}
}

func compareSteps(a, b *pb.ResumePoint) int {
	return cmp.Or(cmp.Compare(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetStep(), b.GetStep()), cmp.Compare(a.GetRevision(), b.GetRevision()))
}

func stepName(p *pb.ResumePoint) string {
	return fmt.Sprintf("step %d.%d of attempt %d", p.GetStep(), p.GetRevision(), p.GetEpoch())
}

func (o *durabilityOracle) checkJobIDIsUnique(result *pb.Result) {
	if result.Fault == nil && o.jobIDs[result.JobId] {
		o.w.Failf("the servers assigned the job ID %s twice, want unique IDs", result.JobId)
	}
	o.jobIDs[result.JobId] = true
}

func (o *durabilityOracle) checkArtifactVersionIsImmutable(name string, d chunk.Digest) {
	for v := range o.w.servers.State().ArtifactVersions(name) {
		if id := fmt.Sprint(name, "@", v.Version); bytes.Equal(v.ManifestSha256, d[:]) {
			if o.versions[id] {
				o.w.Failf("artifact version %s was published with two different digests, want one", id)
			}
			o.w.Logf("publish %s", id)
			o.versions[id], o.artifacts[id] = true, d
		}
	}
}

// checkTaskMayStart checks a task whose program starts, and returns the step that the task resumes from.
func (o *durabilityOracle) checkTaskMayStart(n *simNode, t *simTask) (resumeStep int64) {
	if o.started[t.id()] {
		o.w.Failf("task %s started twice, want at most once", t.id())
	}
	o.started[t.id()] = true
	for _, other := range n.tasks {
		if other.Phase == reconcile.Running && slices.ContainsFunc(t.devices(), func(id string) bool { return slices.Contains(other.devices(), id) }) {
			o.w.Failf("tasks %s and %s use the same device, want exclusive devices", t.id(), other.id())
		}
	}
	c := t.Assignment.GetResume().GetCheckpoint()
	name := stepName(&pb.ResumePoint{Epoch: c.GetEpoch(), Step: c.GetStep(), Revision: c.GetRevision()})
	if first, ok := o.resumed[t.attempt()]; ok && first != name {
		o.w.Failf("task %s resumes from %s and another rank from %s, want the same step", t.id(), name, first)
	}
	if o.resumed[t.attempt()] = name; c == nil {
		return 0
	}
	o.w.Logf("resume %s from %s", t.id(), name)
	got, err := os.ReadFile(t.env["LLMOS_RESUME"])
	if want := o.w.checkpointData(content.KeyFromProto(c)); string(got) != want || t.env["LLMOS_RESUME_STEP"] != fmt.Sprint(c.Step) {
		o.w.Failf("task %s restored %q (error %v) as step %s, want %q", t.id(), got, err, t.env["LLMOS_RESUME_STEP"], want)
	}
	return c.Step
}

// checkLogEntryPreservesDurability checks the effect of one log entry.
func (o *durabilityOracle) checkLogEntryPreservesDurability(before, after *state.State) {
	if o.w.OneIn(20) {
		o.w.FailOnError(state.CheckInvariants(after))
	}
	for job := range after.Jobs() {
		steps := after.SavedSteps(job.Id)
		for i := range steps {
			last := o.replicated[job.Id]
			if s := &steps[i]; s.Usable && (last == nil || compareSteps(s.ResumePoint(), last.ResumePoint()) > 0) && o.isReplicated(s) {
				o.w.Logf("replicated %s %s", job.Id, stepName(s.ResumePoint()))
				o.replicated[job.Id] = s
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(o.replicated)) {
		point := o.replicated[id].ResumePoint()
		listed := after.SavedStep(id, point)
		last := before.SavedStep(id, point)
		switch {
		case listed != nil && listed.Usable:
			delete(o.unlisted, id)
		case o.hasRecordedSuccessor(after, id, 2),
			// The servers had no record of the remaining copies.
			last != nil && last.Usable && !o.hasIntactRecordedShards(last),
			// A restore erased the record of the second copy, and that copy was not reported again.
			last != nil && last.PeakReplicas(2) < 2 && !after.Cluster().Paused && o.hasRecordedSuccessor(after, id, 1):
			delete(o.replicated, id)
			continue
		case !o.unlisted[id]:
			o.w.Failf("the servers dropped %s, the last replicated step of job %s, want it kept while intact copies exist", stepName(point), id)
		}
		// A job may skip a step whose holders are all unreachable, after the documented wait.
		if job := after.Job(id); job.GetEpoch() > before.Job(id).GetEpoch() && (listed == nil && o.unlisted[id] || listed != nil && listed.IsReachable(after.Node)) {
			if resume := after.Attempt(id, job.Epoch).GetResume(); compareSteps(resume, point) < 0 {
				o.w.Failf("attempt %d of %s resumes from %s, want the replicated %s or later", job.Epoch, id, stepName(resume), stepName(point))
			}
		}
	}
}

// isReplicated reports whether the state lists two holders for each shard, and the shards exist.
func (o *durabilityOracle) isReplicated(s *state.SavedStep) bool {
	return !slices.ContainsFunc(s.RequiredCheckpoints(), func(c *pb.Checkpoint) bool { return len(c.NodeIds) < 2 }) && o.hasIntactRecordedShards(s)
}

// hasRecordedSuccessor reports whether the state lists a newer step that had the given number of
// holders. The servers cannot know if a fault has just destroyed that step.
func (o *durabilityOracle) hasRecordedSuccessor(st *state.State, job string, holders int) bool {
	for _, s := range st.SavedSteps(job) {
		if s.Usable && compareSteps(s.ResumePoint(), o.replicated[job].ResumePoint()) > 0 && s.PeakReplicas(holders) == holders {
			return true
		}
	}
	return false
}

func (o *durabilityOracle) recordRestore() {
	clear(o.started) // a task that had not started at the time of the backup runs again
	// The restored state may list a step again that the quarantine had already replaced with later saves.
	maps.DeleteFunc(o.replicated, func(id string, s *state.SavedStep) bool { return o.exceedsQuarantine(id) && !o.hasIntactShards(s) })
	for id := range o.replicated {
		o.unlisted[id] = true
	}
	// A node can report a version only after the servers have told the node the version's number.
	maps.DeleteFunc(o.artifacts, func(id string, _ chunk.Digest) bool { return !o.announced[id] })
}

func (o *durabilityOracle) recordHoldings(n *simNode, h *pb.Holdings) {
	for _, holding := range h.Holdings {
		if c := holding.Checkpoint; c.Artifact != "" && holding.Held {
			id := fmt.Sprint(c.Artifact, "@", c.Epoch)
			o.announced[id], o.surplus[[2]string{n.id, id}] = true, holding.Spare
		}
	}
}

func (o *durabilityOracle) hasIntactShards(s *state.SavedStep) bool {
	return !slices.ContainsFunc(s.RequiredCheckpoints(), func(c *pb.Checkpoint) bool { return !o.hasIntactCopy(chunk.Digest(c.ManifestSha256)) })
}

func (o *durabilityOracle) hasIntactRecordedShards(s *state.SavedStep) bool {
	return !slices.ContainsFunc(s.RequiredCheckpoints(), func(c *pb.Checkpoint) bool {
		return !slices.ContainsFunc(c.NodeIds, func(id string) bool { return o.findIntactCopy(o.w.nodeByID(id), chunk.Digest(c.ManifestSha256)) })
	})
}

func (o *durabilityOracle) hasIntactCopy(d chunk.Digest) bool {
	_, err := os.Stat(o.lastSeenAt[d])
	return err == nil || slices.ContainsFunc(o.w.nodes, func(n *simNode) bool { return o.findIntactCopy(n, d) })
}

// findIntactCopy reports whether a node has the content without damage. The node's files in memory and
// on disk count as one copy, because the node deletes the file in memory after writing the other.
func (o *durabilityOracle) findIntactCopy(n *simNode, d chunk.Digest) (found bool) {
	files := n.dataFilePaths(d.String())
	for _, file := range files {
		if data, err := os.ReadFile(file); err != nil || data[0]&damagedBit != 0 {
			return false
		}
	}
	if len(files) > 0 {
		o.lastSeenAt[d] = files[0]
	}
	return len(files) > 0
}

// checkRequiredContentIsKept checks that the cluster has not deleted the last intact copy of any content that it
// must keep.
func (o *durabilityOracle) checkRequiredContentIsKept() {
	if !o.w.OneIn(8) {
		return
	}
	o.checkReplicatedStepsAndArtifactsExist()
}

func (o *durabilityOracle) checkReplicatedStepsAndArtifactsExist() {
	for id, s := range o.replicated {
		if !o.hasIntactShards(s) && !o.exceedsQuarantine(id) {
			o.w.Failf("the nodes deleted %s, the last replicated step of job %s, want an intact copy kept", stepName(s.ResumePoint()), id)
		}
	}
	for id, d := range o.artifacts {
		if !o.hasIntactCopy(d) {
			o.w.Failf("the nodes deleted artifact %s, want an intact copy kept", id)
		}
	}
}

// exceedsQuarantine reports whether the quarantine may have replaced a job's last replicated step with
// later saves. The quarantine keeps a limited number of steps, and does not replicate them.
func (o *durabilityOracle) exceedsQuarantine(job string) bool {
	later := map[int32]int{}
	for _, key := range o.saves[job] {
		if compareSteps(&pb.ResumePoint{Epoch: key.Epoch, Step: key.Step, Revision: key.Revision}, o.replicated[job].ResumePoint()) > 0 {
			later[key.Rank]++
		}
	}
	return o.unlisted[job] && slices.ContainsFunc(slices.Collect(maps.Values(later)), func(n int) bool { return n >= content.MaxQuarantinedSteps })
}

// runDestructiveFault runs a fault that destroys files. Afterwards the oracle no longer requires an
// artifact without an intact copy, or a step whose holders have no intact copy.
func (o *durabilityOracle) runDestructiveFault(fault func()) {
	o.checkReplicatedStepsAndArtifactsExist()
	fault()
	clear(o.lastSeenAt)
	maps.DeleteFunc(o.replicated, func(_ string, s *state.SavedStep) bool { return !o.hasIntactRecordedShards(s) })
	maps.DeleteFunc(o.artifacts, func(_ string, d chunk.Digest) bool { return !o.hasIntactCopy(d) })
}

// findUnprotectedJob returns the ID of a job whose newest step has a part on only one machine,
// although another machine has space for a replica. It returns "" if there is no such job.
func (o *durabilityOracle) findUnprotectedJob() string {
	st := o.w.servers.State()
	isAtRisk := func(part *pb.Checkpoint) bool {
		machine := o.w.nodeByID(part.NodeIds[0]).machine
		isElsewhere := func(id string) bool { return o.w.nodeByID(id).machine != machine }
		canHoldReplica := func(n *simNode) bool { return !n.destroyed && n.fullDisk == 0 && n.machine != machine }
		return !slices.ContainsFunc(part.NodeIds, isElsewhere) && slices.ContainsFunc(o.w.nodes, canHoldReplica)
	}
	for job := range st.Jobs() {
		newest := state.NewestUsableStep(st.SavedSteps(job.Id))
		if newest != nil && slices.ContainsFunc(newest.RequiredCheckpoints(), isAtRisk) {
			return job.Id
		}
	}
	return ""
}

// checkIdleClusterHasConverged checks a cluster that has been idle and free of faults.
func (o *durabilityOracle) checkIdleClusterHasConverged() {
	st := o.w.servers.State()
	o.w.FailOnError(state.CheckInvariants(st))
	o.checkReplicatedStepsAndArtifactsExist()
	for a := range st.Allocations() {
		o.w.Failf("the idle cluster still has the allocation %v, want none", a)
	}
	for job := range st.Jobs() {
		if job.State != pb.JobState_JOB_STATE_SUCCEEDED {
			o.w.Failf("job %s is %s (%s), want SUCCEEDED", job.Id, job.State, job.Reason)
		}
	}
	listed := map[string]*pb.ArtifactVersion{}
	for a := range st.Artifacts() {
		for v := range st.ArtifactVersions(a.Name) {
			listed[fmt.Sprint(a.Name, "@", v.Version)] = v
		}
	}
	for id, d := range o.artifacts {
		// A surplus copy is only a cache, so a restored cluster does not learn of that copy.
		isStored := slices.ContainsFunc(o.w.nodes, func(n *simNode) bool { return !o.surplus[[2]string{n.id, id}] && o.findIntactCopy(n, d) })
		if v := listed[id]; isStored && (!bytes.Equal(v.GetManifestSha256(), d[:]) || len(v.NodeIds) < 2) {
			o.w.Failf("artifact %s has an intact copy but is recorded as %v, want two holders", id, v)
		}
	}
}

// traceCopies adds the recorded steps and the real copies of the last replicated steps to the trace.
func (o *durabilityOracle) traceCopies() {
	for _, id := range slices.Sorted(maps.Keys(o.replicated)) {
		for _, s := range o.w.servers.State().SavedSteps(id) {
			var holders [][]string
			for _, c := range s.Ranks {
				holders = append(holders, c.NodeIds)
			}
			o.w.Logf("state %s %s: usable %t, holders %v", id, stepName(s.ResumePoint()), s.Usable, holders)
		}
		for _, c := range o.replicated[id].Ranks {
			for _, n := range o.w.nodes {
				if o.findIntactCopy(n, chunk.Digest(c.ManifestSha256)) {
					o.w.Logf("intact %s rank %d on %s", id, c.Rank, n.id)
				}
			}
		}
	}
}
