//go:build !race

package simulation

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"llmos/agent/reconcile"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

var commandOneof = (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op")

// auditEvery is the number of commands between two checks of all invariants of the state.
const auditEvery = 500

// promises checks what llmos promises to its users.
type promises struct {
	c *cluster

	runInputs   map[string]content // by run label
	shellFiles  map[string]content // what each shell has stored last, by job ID
	lost        map[string]bool    // digests of the content whose last copy a fault has destroyed
	undelivered map[string]bool    // IDs of the finished jobs about which ada has not heard

	images map[string]string // the reference that each job or array has run

	versionDigests map[string]string // by NAME@VERSION, including the deleted versions

	lastChange      string
	changedAt       time.Duration // time of lastChange
	disturbedAt     time.Duration // when a node's state last changed or a job expired
	queuesChangedAt time.Duration
	progressedAt    time.Duration // when a job last saved or succeeded

	// exposed has the digests and the task IDs of the content and the logs of which a fault may have
	// destroyed a copy.
	exposed map[string]bool
	ranked  rankedJobs
	moves   replicaMoves
	updates updateLosses
	hooks   hookLimits

	commandsAtLastAudit int
	stalePeerHosts      map[string]bool // the differences that the last periodic check found

	belowQuotaSince time.Duration // 0 unless ownerQueue can reclaim GPUs
}

func newPromises(c *cluster) *promises {
	return &promises{c: c, updates: updateLosses{accepted: map[string]bool{}},
		ranked: rankedJobs{}, shellFiles: map[string]content{}, runInputs: map[string]content{}, lost: map[string]bool{}, undelivered: map[string]bool{},
		exposed: map[string]bool{}, moves: replicaMoves{c: c, watched: map[string]*pb.Job{}}, hooks: newHookLimits(c),
		versionDigests: map[string]string{}}
}

func (p *promises) checkEntry(before *state.State, commands []*pb.Command, results []*pb.Result) {
	c := p.c
	for i, command := range commands {
		name := string(command.ProtoReflect().WhichOneof(commandOneof).Name())
		if results[i].Fault == nil {
			c.coverage.commands[name] = true
		}
		switch name {
		case "set_node_state":
			p.disturbedAt = c.Now()
		case "collect", "verify_hash", "register_node", "report_tasks", "keep_logs", "hold_artifact", "register_checkpoint":
			// Every new session causes these commands.
		default:
			p.changedAt = c.Now()
			p.lastChange = name + " " + results[i].Fault.GetMessage()
		}
		if results[i].Fault.GetKind() == pb.ErrorKind_ERROR_KIND_INTERNAL {
			c.Failf("the command %s failed: %s", name, results[i].Fault.Message)
		}
		c.checkGangsStayInOneSite(before, command.GetApplyPlan())
		for _, eviction := range command.GetApplyPlan().GetEvictions() {
			p.checkVictimIsPreemptible(before.Job(eviction.JobId), eviction.Kind)
			p.checkOwnerIsNotPreempted(before.Job(eviction.JobId), eviction.Kind)
			p.checkEviction(before.Job(eviction.JobId), before.Job(eviction.ForJob), eviction.Kind)
		}
	}
	if c.State().JobCount() < before.JobCount() {
		p.disturbedAt = c.Now()
	}
	for change := range c.State().DiffUnfinishedJobs(before) {
		p.checkJobChange(change.Old, c.State().Job(cmp.Or(change.Old, change.New).Id))
	}
	c.volumes.checkEntry(before, commands, results)
	c.sites.checkEntry(before)
	p.checkResultsDoNotExpire(before, commands)
	p.checkVersionsKeepContent(before)
	c.checkBill(before)
	c.checkPersonalKeys()
	p.moves.checkEntry(before, commands)
	p.updates.checkEntry(c, before, commands)
	p.hooks.checkEntry(before)
	p.checkRecords(before)
}

// checkVersionsKeepContent requires that NAME@VERSION never names other content, even after a deletion
// or a restore.
func (p *promises) checkVersionsKeepContent(before *state.State) {
	st := p.c.State()
	if st.SameArtifacts(before) {
		return
	}
	for v := range st.ArtifactVersions("") {
		if before.ArtifactVersion(v.Artifact, v.Version) == v {
			continue
		}
		ref := fmt.Sprintf("%s@%d", v.Artifact, v.Version)
		digest := string(v.ManifestSha256)
		if old, known := p.versionDigests[ref]; known && old != digest {
			p.c.Failf("%s names %s, but has named %s", ref, p.c.labels[digest], p.c.labels[old])
		}
		p.versionDigests[ref] = digest
	}
}

// checkResultsDoNotExpire rejects a garbage collection that deletes checkpoints or written files without a
// retention setting. The simulated cluster has no low disk, and reaches no limit.
func (p *promises) checkResultsDoNotExpire(before *state.State, commands []*pb.Command) {
	if before.SchedulerConfig().GetCheckpointRetentionMs() > 0 {
		return
	}
	isOtherCommand := func(c *pb.Command) bool { return c.GetCollect() == nil && c.GetVerifyHash() == nil }
	if slices.ContainsFunc(commands, isOtherCommand) || !before.Supports(stateversion.LastingResults) {
		return
	}
	for id := range before.CheckpointedJobs() {
		if p.c.State().Job(id) == nil {
			p.c.Failf("the checkpoints of job %s have expired", id)
		}
	}
	for v := range before.WrittenFileVersions() {
		if job := state.WriterOfFiles(before, v); job != nil && p.c.State().Job(job.Id) == nil {
			p.c.Failf("job %s was archived although it has written files", job.Id)
		}
	}
}

// checkEviction rejects a preemption within a run. An evaluation may return capacity that it has borrowed,
// and it leaves the run when the trainer is given to another user.
func (p *promises) checkEviction(victim, preemptor *pb.Job, kind pb.EvictionKind) {
	if preemptor == nil || runOf(victim) != runOf(preemptor) {
		return
	}
	mayYield := kind == pb.EvictionKind_EVICTION_KIND_FAIR || victim.User != preemptor.User
	if victim.Evaluates == "" || !mayYield {
		p.c.Failf("job %s is preempted for %s, which belongs to the same run", victim.Id, preemptor.Id)
	}
}

// runOf returns the ID of the trainer to which a job belongs, or else the job's own ID.
func runOf(j *pb.Job) string { return cmp.Or(state.RunOwnerID(j), j.GetEvaluates(), j.GetId()) }

func (p *promises) checkJobChange(old, job *pb.Job) {
	c := p.c
	if job.GetEpoch() > old.GetEpoch() && job.State == pb.JobState_JOB_STATE_RUNNING {
		p.checkPlacement(old, job)
		p.checkQueueLimits(old, job)
		c.volumes.recordPlacement(job)
	}
	p.checkPriority(old, job)
	p.excuseInterruptedOwner(job)
	if job == nil || job.Replica != nil {
		return
	}
	if old == nil && c.State().User(job.User).RevokedMs > 0 {
		c.Failf("job %s was admitted for the revoked user %s", job.Id, job.User)
	}
	if job.SavedStep > old.GetSavedStep() || job.State == pb.JobState_JOB_STATE_SUCCEEDED {
		p.progressedAt = c.Now()
	}
	if state.IsJobFinished(job.State) && job.Parent == "" && job.Spec.Queue == "team" {
		p.undelivered[job.Id] = true
	}
	if job.SubmittedMs < c.Start.Add(faultsUntil).UnixMilli() || len(p.lost) > 0 || failsProlog(job) || mayFailWithoutFault(job) {
		return
	}
	if job.State == pb.JobState_JOB_STATE_FAILED && job.EndReason.GetKind() != pb.EndKind_END_KIND_DEPENDENCY_UNMET {
		c.Failf("job %s failed without a fault: %s", job.Id, job.Reason)
	}
	if job.State == pb.JobState_JOB_STATE_SUCCEEDED && state.JobName(job.Spec) == writingJob && len(c.State().WrittenFiles(job, 0)) == 0 {
		c.Failf("job %s has succeeded, but its written files are not stored", job.Id)
	}
	if reason := job.Serving.GetWeights().GetRejectedReason(); reason != "" && job.Spec.Service.Weights.Artifact == nil {
		c.Failf("service %s rejected valid weights without a fault: %s", job.Id, reason)
	}
}

// checkStart checks the inputs of a program, and the weights from which a trainer will sample.
func (p *promises) checkStart(t *task) {
	c := p.c
	job := t.job()
	p.checkArrayInput(t)
	p.checkShellFiles(t)
	p.checkImage(t)
	run := job.GetSpec().GetLabels()[runLabel]
	if run == "" {
		return
	}
	input := c.labelOf(t.Assignment.Inputs[0].Content)
	p.runInputs[run] = cmp.Or(p.runInputs[run], input)
	if input != p.runInputs[run] {
		c.Failf("%s reads %s, but its run has the input %s", t.id(), input, p.runInputs[run])
	}
	if t.Assignment.Task.Rank > 0 || c.State().Task(t.id()).GetDesired() != pb.TaskDesired_TASK_DESIRED_RUN {
		return
	}
	want := cmp.Or(t.model, input)
	for _, service := range c.State().OwnedServices(job) {
		if service.Serving.Weights == nil {
			continue
		}
		if t.model.step > 0 {
			c.Logf("resumed-run %s from %s", t.id(), want)
		}
		for _, engine := range c.readyEngines(service) {
			if engine.model != want {
				c.Failf("%s starts from %s, but %s serves %s", t.id(), want, engine.id(), engine.model)
			}
		}
	}
}

// checkStop rejects the stop of a running task in a restored cluster, unless the task's attempt is ending
// or its host is departing.
func (p *promises) checkStop(t *task) {
	st := p.c.State()
	job := t.job()
	isEnding := job.GetEpoch() > t.Assignment.Task.Epoch || st.Task(t.id()) != nil && st.Attempt(job.Id, job.Epoch).State != pb.AttemptState_ATTEMPT_STATE_LIVE
	if st.Cluster().Paused && t.Phase == reconcile.Running && !isEnding && t.n.departure == nil {
		p.c.Failf("the restore stopped the healthy task %s", t.id())
	}
}

func (p *promises) recordDelivery(user, jobID string, eventTime time.Time) {
	c := p.c
	c.Logf("delivered %s to %s", jobID, user)
	revokedMS := c.State().User(user).RevokedMs
	job := cmp.Or(c.State().Job(jobID), c.archive[jobID])
	switch {
	case user == "ada":
		delete(p.undelivered, jobID)
	case revokedMS > 0 && eventTime.UnixMilli() > revokedMS:
		c.Failf("the revoked user %s heard about job %s", user, jobID)
	case user == "guest" && job.GetUser() != user && eventTime.Sub(c.Start) > guestLoginDuration:
		c.Failf("guest heard about job %s after the end of the login", jobID)
	}
}

func (p *promises) recordRestore() {
	clear(p.undelivered)
	clear(p.hooks.jobs)
	clear(p.shellFiles)
	clear(p.ranked)
	for digest := range p.c.labels { // the restored state can list copies that were deleted since
		p.exposed[digest] = true
	}
	p.excuseLostContent()
}

// excuseLostContent records the content of which the servers know no surviving copy after a fault.
func (p *promises) excuseLostContent() {
	excuse := func(digest []byte, holders []string) {
		survives := func(id string) bool { return !p.c.nodeByID(id).destroyed && p.c.nodeByID(id).store.hasRef(digest) }
		if !slices.ContainsFunc(holders, survives) {
			p.lost[string(digest)] = true
		}
	}
	for v := range p.c.State().ArtifactVersions("") {
		excuse(v.ManifestSha256, v.NodeIds)
	}
	for k := range p.c.State().Checkpoints() {
		excuse(k.ManifestSha256, k.NodeIds)
	}
	for digest := range p.c.labels { // a report can still be in flight
		if p.c.countCopies([]byte(digest)) == 0 {
			p.lost[digest] = true
		}
	}
}

// lacksInput reports whether an input of a job was lost or removed.
func (c *cluster) lacksInput(job *pb.Job) bool {
	for in := range state.JobInputs(job.Spec) {
		if in.Artifact.Version > 0 && c.isGone(in.Artifact) {
			return true
		}
		if in.Artifact.Version > 0 && state.IsArrayInput(in) && c.lacksShard(in.Artifact) {
			return true
		}
	}
	return false
}

func (c *cluster) isGone(ref *pb.ArtifactRef) bool {
	v := c.State().ArtifactVersion(ref.GetName(), ref.GetVersion())
	return len(v.GetNodeIds()) == 0 || c.countCopies(ref.GetManifestSha256()) == 0
}

// checkContentInUse requires copies of all inputs and current weights that no fault has destroyed.
func (p *promises) checkContentInUse(copies int) {
	for job := range p.c.State().UnfinishedJobs() {
		refs := []*pb.ArtifactRef{job.Serving.GetWeights().GetCurrent().GetContent()}
		for in := range state.JobInputs(job.Spec) {
			refs = append(refs, in.Artifact)
		}
		for _, ref := range refs {
			digest := ref.GetManifestSha256()
			if got := p.c.countCopies(digest); len(digest) > 0 && got < copies && !p.lost[string(digest)] {
				p.c.Failf("job %s uses %s, which has %d copies, want %d", job.Id, p.c.labels[string(digest)], got, copies)
			}
		}
	}
}

func (p *promises) checkPeriodically() {
	c := p.c
	if c.commands >= p.commandsAtLastAudit+auditEvery {
		p.commandsAtLastAudit = c.commands
		c.FailOnError(state.CheckInvariants(c.State()))
	}
	p.checkContentInUse(1)
	if c.Leader == nil || c.State().Cluster().Paused {
		return
	}
	p.checkQuota()
	p.checkPeerHosts()
	c.users.tendVolumes()
	for _, n := range c.nodes {
		for _, t := range n.tasks {
			if n.agent == nil || t.Phase != reconcile.Ready || c.Now() < max(t.since, faultsUntil)+time.Minute {
				continue
			}
			wasSilent := t.waitsSilently
			t.waitsSilently = c.Leader.Explain(t.Assignment.Task.JobId).GetReason() == "" && !c.isListedAsOrphan(t)
			if wasSilent && t.waitsSilently {
				c.Failf("%s holds a GPU and waits without a reason", t.id())
			}
		}
	}
	for job := range c.State().UnfinishedJobs() { // the owner of a held job or a job with a lost input gives up
		if c.givesUpOnProlog(job) && !job.StopRequested && c.OneIn(4) {
			c.commitText(`stop_job {job_id: %q, reason: "the prolog fails"}`, job.Id)
		}
		if c.Now() > usersUntil+restDuration && c.waitsForNodeOfService(job) {
			c.commitText(`stop_job {job_id: %q, reason: "services keep every node busy"}`, job.Id)
		}
		if isMixedJob(job) {
			c.users.tendMixedJob(job)
		}
		if c.lacksInput(job) && !job.StopRequested && state.RunOwnerID(job) == "" {
			c.commitText(`stop_job {job_id: %q, reason: "an input is lost"}`, job.Id)
		}
	}
}

// isListedAsOrphan reports whether the servers show t as a task that waits for the administrator.
func (c *cluster) isListedAsOrphan(t *task) bool {
	return slices.ContainsFunc(c.State().Node(t.n.id).GetStrays(), func(s *pb.Stray) bool { return s.TaskId == t.id() })
}

// newestWeights returns what a standalone service must serve at rest. ok is false if no copy exists.
func (c *cluster) newestWeights(service *pb.Job) (model content, ok bool) {
	st := c.State()
	spec := service.Spec.Service.Weights
	status := service.Serving.Weights
	step := state.NewestUsableStep(st.SavedSteps(spec.Job))
	switch v := st.FindArtifactVersion(spec.Artifact); {
	case status.RejectedReason != "":
	case len(v.GetNodeIds()) > 0:
		return c.labels[string(v.ManifestSha256)], true
	case step != nil:
		model = c.labels[string(step.Main().ManifestSha256)]
		model.isCheckpoint = false
		return model, true
	}
	return c.labels[string(status.Current.GetContent().GetManifestSha256())], !c.isGone(status.Current.GetContent())
}

// waitsForNodeOfService reports whether a job needs an idle node that a service will never leave. A
// blocked update that must not roll back keeps its released capacity for longer than recoveryTimeout.
func (c *cluster) waitsForNodeOfService(job *pb.Job) bool {
	if c.Leader == nil || !job.Spec.Placement.GetWholeNode() {
		return false
	}
	switch blocker := c.Leader.Explain(job.Id).GetBlocker(); blocker.GetKind() {
	case pb.BlockerKind_BLOCKER_KIND_UNBOUNDED_JOBS:
		return true
	case pb.BlockerKind_BLOCKER_KIND_CLAIM:
		service := c.State().UnfinishedJobByName(servingQueue, updatedService)
		staysBlocked := service.GetSpec().GetService().GetRollout().GetKeep()
		return staysBlocked && (blocker.JobId == service.Id || c.State().Job(blocker.JobId).GetParent() == service.Id)
	}
	return false
}

// findUnfinishedWork returns something that must still happen, or "".
func (p *promises) findUnfinishedWork() string {
	c := p.c
	for job := range c.State().UnfinishedJobs() {
		if job.Replica != nil {
			continue
		}
		if !state.IsService(job) || state.RunOwnerID(job) != "" || job.StopRequested {
			return "job " + job.Id + " has not finished"
		}
		if job.Spec.Name == updatedService {
			continue
		}
		if hasVolumes(job) {
			if len(c.readyEngines(job)) != 1 {
				return "service " + job.Id + " is not ready"
			}
			continue
		}
		want, exists := c.newestWeights(job)
		if !exists && c.Now() > usersUntil+restDuration {
			c.commitText(`stop_job {job_id: %q, reason: "the service has no weights"}`, job.Id)
		}
		engines := c.readyEngines(job)
		if len(engines) != int(job.Serving.Replicas) || slices.ContainsFunc(engines, func(t *task) bool { return t.model != want }) {
			return fmt.Sprintf("service %s is not ready with %s", job.Id, want)
		}
	}
	for service := range c.State().Services() {
		if work := c.findUnfinishedUpdate(service); work != "" {
			return work
		}
	}
	for _, n := range c.nodes {
		if n.destroyed && c.State().Node(n.id) != nil {
			return "node " + n.id + " was not removed"
		}
		isDrained := n.poolHost == "" && c.State().Node(n.id).GetDrain() != nil
		if isDrained || c.operator.drains[n.id] != nil || !n.destroyed && len(n.prolog.failures) > 0 {
			return "node " + n.id + " is still drained"
		}
	}
	if work := c.cloud.findUnfinishedWork(); work != "" {
		return work
	}
	if c.State().OutboxLen() > 0 {
		return "notifications are pending"
	}
	return c.volumes.findUnfinishedWork()
}

func (p *promises) checkRest() {
	p.c.FailOnError(state.CheckInvariants(p.c.State()))
	p.c.VerifyReplication()
	p.checkContentInUse(state.DefaultReplicaCount)
	if len(p.undelivered) > 0 {
		p.c.Failf("ada did not hear about the end of %q", slices.Sorted(maps.Keys(p.undelivered)))
	}
}
