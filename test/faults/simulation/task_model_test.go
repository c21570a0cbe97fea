//go:build !race

package simulation

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/reconcile"
	"llmos/agent/weights"
	"llmos/fsm/state"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

const (
	lastStep       = 6
	writingJob     = "urgent" // name of the jobs that write files into their working directory
	stagingTimeout = 2 * time.Minute
)

// task models a process. A task with a service is an engine, and a task with checkpoints is a trainer.
// A task of an array that trains across sites is part of a site. Any other task exits after a moment.
type task struct {
	reconcile.ObservedTask
	n      *node
	since  time.Duration // when the phase began
	exitAt time.Duration // when a stopped program exits by itself
	exit   *pb.TaskReport

	volumeDirs []*volumeDir

	image *pb.FoundImage // nil until a task with an image is ready

	prologDone    bool
	waitsSilently bool // llmos why had no reason at the last check

	model        content // what a trainer has loaded or saved last, or what an engine serves
	saves        uint32
	hasPublished bool
	awaitsParts  bool // the program has ended, and the output lacks the parts of other tasks

	isInSite bool
	site     *site // nil unless the task has rank 0 in a site

	answersAt time.Duration
	answers   bool
	weights   weights.State
	staged    content
}

func (t *task) id() string { return t.Assignment.Task.Id }

func (t *task) job() *pb.Job { return t.n.c.State().Job(t.Assignment.Task.JobId) }

func (t *task) setPhase(phase reconcile.Phase) {
	t.Phase = phase
	t.since = t.n.c.Now()
	t.markChanged()
}

func (t *task) markChanged() {
	t.Unreported = true
	t.Acknowledged = false
}

func (t *task) end(exit *pb.TaskReport) {
	if t.hasProgram() {
		t.writeVolumes()
		for _, d := range t.volumeDirs {
			d.sync()
		}
	}
	t.n.volumes.requestPass()
	t.exit = exit
	t.answers = false
	t.n.shipLog(t.id())
	t.setPhase(reconcile.Ended)
}

// stop sends the stop signal. A ranked job takes its time to exit, and so does any job in some seeds.
func (t *task) stop() {
	c := t.n.c
	if t.Phase != reconcile.Running {
		t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_STOPPED})
		return
	}
	t.Phase = reconcile.Stopping
	t.StopAt = time.Now()
	t.answers = false
	if isRankedJob(t.job()) || c.Enabled("slow-stops") {
		t.exitAt = c.Now() + Pick(c.World, 0, 3*time.Second, 20*time.Second)
	}
	t.continueStop()
}

func (t *task) continueStop() {
	hasExited := t.Killed || t.n.c.Now() >= t.exitAt
	if hasExited && t.storesShellFiles() {
		t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_STOPPED})
	}
}

func (t *task) report() *pb.TaskReport {
	r := &pb.TaskReport{State: pb.TaskState_TASK_STATE_ASSIGNED, Ready: t.Phase == reconcile.Ready, Image: t.image}
	switch t.Phase {
	case reconcile.Ended:
		r = proto.CloneOf(t.exit)
	case reconcile.Running, reconcile.Stopping:
		r = &pb.TaskReport{State: pb.TaskState_TASK_STATE_RUNNING, Answers: t.answers}
	}
	r.TaskId = t.id()
	r.Epoch = t.Assignment.Task.Epoch
	if t.weights.Loaded != 0 {
		r.Weights = t.weights.Report()
	}
	return r
}

func (t *task) tick() {
	c := t.n.c
	if len(t.volumeDirs) > 0 && t.hasProgram() && c.Now() < usersUntil && c.HappensAboutEvery(2*time.Second) {
		t.writeVolumes()
	}
	switch a := t.Assignment; {
	case t.Phase == reconcile.Starting && c.HappensAboutEvery(time.Second):
		if t.passesProlog() && t.openVolumes() {
			t.stage()
		}
	case t.Phase == reconcile.Ready:
		t.rejectOtherImage()
	case t.Phase == reconcile.Stopping:
		t.continueStop()
	case t.Phase != reconcile.Running || a.JobName == shellJob:
	case t.site != nil:
		t.site.tick()
	case t.isInSite:
		t.followFirstRank()
	case a.Service != nil:
		t.serve()
	case !c.HappensAboutEvery(5*time.Second) || keepsRunning(t.job()):
	case a.Checkpoint == nil:
		t.publishAndExit()
	default:
		t.train()
	}
}

func (t *task) stage() {
	a := t.Assignment
	needed := []*pb.Holding{a.Resume, a.Weights.GetTarget().GetContent(), a.ImageContent.GetContent()}
	for _, in := range a.Inputs {
		needed = append(needed, in.Content)
	}
	for _, output := range a.ArrayOutputs {
		for _, part := range output.Parts {
			needed = append(needed, arrayoutput.Holding(output, part))
		}
	}
	switch isMissing := func(h *pb.Holding) bool { return h != nil && !t.n.store.fetch(h) }; {
	case slices.ContainsFunc(needed, isMissing):
		if t.n.c.Now() > t.since+stagingTimeout {
			t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 125, Blameless: true, Reason: "staging failed"})
		}
	case a.Hold:
		t.resolveImage()
		t.setPhase(reconcile.Ready)
	default:
		if a.ImageContent != nil {
			t.resolveImage()
		}
		t.startProgram()
	}
}

func (c *cluster) labelOf(h *pb.Holding) content {
	return c.labels[string(h.GetCheckpoint().GetManifestSha256())]
}

func (t *task) startProgram() {
	c := t.n.c
	t.model = c.labelOf(t.Assignment.Resume)
	t.model.isCheckpoint = false
	if target := t.Assignment.Weights.GetTarget(); target != nil {
		t.model = c.labelOf(target.Content)
		t.weights.FinishLoad(target.Version)
	}
	t.answersAt = c.Now() + Pick(c.World, 0, 2*time.Second, 5*time.Second, 25*time.Second)
	t.isInSite = isSiteJob(t.job())
	if t.isInSite && t.Assignment.Task.Rank == 0 {
		t.site = newSite(t)
	}
	c.promises.checkStart(t)
	c.volumes.checkStart(t)
	t.writeVolumes()
	t.n.writeLog(t.id())
	t.setPhase(reconcile.Running)
}

// serve follows the assigned weights, as the agent's updater does.
func (t *task) serve() {
	c := t.n.c
	if !t.answers && c.Now() >= t.answersAt {
		t.answers = true
		t.markChanged()
	}
	assigned := t.n.agent.Assigned[t.id()].GetWeights()
	switch {
	case assigned == nil || !c.HappensAboutEvery(time.Second):
	case t.weights.MustLoad(assigned.Target.Version):
		if t.staged != c.labelOf(assigned.Target.Content) {
			c.Failf("%s must load %s, but its node has staged %s", t.id(), c.labelOf(assigned.Target.Content), t.staged)
		}
		c.Logf("load %s %s", t.id(), t.staged)
		t.model = t.staged
		t.staged = content{}
		t.weights.FinishLoad(assigned.Target.Version)
		t.markChanged()
	case t.weights.MustStage(assigned.Next.GetVersion()) && t.n.store.fetch(assigned.Next.Content):
		t.staged = c.labelOf(assigned.Next.Content)
		t.weights.Staged = assigned.Next.Version.Serial
		t.markChanged()
	}
}

// train saves the next step. The first rank saves for the gang, and samples from its last save first.
func (t *task) train() {
	a := t.Assignment
	switch {
	case a.Task.Rank > 0:
		if t.hasFirstRankExited() {
			t.publishAndExit()
		}
	case t.saves > 0 && !t.canSample():
	case t.model.step >= lastStep:
		t.publishAndExit()
	default:
		t.save()
	}
}

// hasFirstRankExited reports whether the program of rank 0 has ended. Its task may still wait for the parts of an output.
func (t *task) hasFirstRankExited() bool {
	c := t.n.c
	first := c.State().Task(state.TaskID(t.Assignment.Task.JobId, t.Assignment.Task.Epoch, 0))
	if first == nil {
		return false
	}
	if state.IsTaskTerminal(first.State) {
		return true
	}
	n := c.nodeByID(first.NodeId)
	i, found := n.findTask(first.Id)
	return found && n.tasks[i].awaitsParts
}

// canSample reports whether each service that follows the trainer has loaded or rejected the last save.
func (t *task) canSample() bool {
	c := t.n.c
	for _, service := range c.State().OwnedServices(t.job()) {
		status := service.Serving.Weights
		hasModel := func(engine *task) bool { return engine.model == t.model }
		if status != nil && status.RejectedNumber != t.model.step && !slices.ContainsFunc(c.readyEngines(service), hasModel) {
			return false
		}
	}
	return true
}

// readyEngines returns the engines to which a gateway would send the requests of a service.
func (c *cluster) readyEngines(service *pb.Job) (engines []*task) {
	st := c.State()
	for replica := range st.Replicas(service.Id) {
		record := st.Task(state.TaskID(replica.Id, replica.Epoch, 0))
		if !replica.Replica.Ready || !state.IsActiveReplica(replica) || st.Node(record.NodeId).GetState() != pb.NodeState_NODE_STATE_READY {
			continue
		}
		n := c.nodeByID(record.NodeId)
		if i, found := n.findTask(record.Id); found && n.tasks[i].answers {
			engines = append(engines, n.tasks[i])
		}
	}
	return engines
}

func (t *task) save() {
	a := t.Assignment
	c := t.n.c
	t.saves++
	t.model = content{producer: t.id(), step: t.model.step + 1}
	saved := t.model
	saved.isCheckpoint = true
	c.labels[string(saved.digest())] = saved
	now := time.Now().UnixMilli()
	k := &pb.Checkpoint{JobId: a.Task.JobId, Epoch: a.Task.Epoch, Step: saved.step, Name: fmt.Sprint("step-", saved.step), ManifestSha256: saved.digest(),
		SizeBytes: 1, Files: 1, SavedMs: now, WorldSize: a.Attempt.WorldSize, Proof: a.CheckpointProof}
	if a.Attempt.CheckpointTrees {
		k.Revision = t.saves
		k.Tree = &pb.CheckpointTree{EntryPath: k.Name, State: pb.TreeState_TREE_STATE_FINISHED, Explicit: true, KeptSteps: []int64{k.Step},
			OtherContent: &pb.CheckpointContent{ManifestSha256: t.model.digest()}, Saves: []*pb.TreeSave{{Series: 1, Step: k.Step, BeganMs: now, SavedMs: now}}}
	}
	t.n.store.addAndReport(k)
}

// publishAndExit ends the task once the servers have acknowledged its outputs and its checkpoints.
func (t *task) publishAndExit() {
	a := t.Assignment
	if !t.hasPublished && !t.fetchOutputParts() {
		t.awaitsParts = true
		return
	}
	if outputs := slices.Concat(a.Outputs, a.OutputParts); len(outputs) > 0 && !t.hasPublished {
		t.hasPublished = true
		digest := t.n.store.addUnreported(content{producer: a.Task.JobId})
		t.n.store.addAndReport(&pb.Checkpoint{JobId: a.Task.JobId, Epoch: a.Task.Epoch, Rank: a.Task.Rank, Artifact: outputs[0].Artifact,
			Name: "out", ManifestSha256: digest, SizeBytes: 1, Files: 1})
	}
	if a.JobName == writingJob {
		t.storeWrittenFiles()
	}
	if t.isContentAcknowledged() {
		t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_SUCCEEDED, SavesStored: a.Attempt.CheckpointTrees})
	}
}

// fetchOutputParts reports whether the node has the files of all other tasks of a merged output.
func (t *task) fetchOutputParts() bool {
	if t.Assignment.OutputMerge == nil || t.n.agent == nil {
		return t.Assignment.OutputMerge == nil
	}
	merge := t.n.agent.Assigned[t.id()].GetOutputMerge()
	if !merge.GetReady() {
		return false
	}
	if !slices.ContainsFunc(merge.Parts, func(part *pb.OutputPart) bool { return !t.n.store.fetch(part.Content) }) {
		return true
	}
	if t.n.c.HappensAboutEvery(stagingTimeout) {
		t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 1, Blameless: true, Reason: "a part is unavailable"})
	}
	return false
}

// storeWrittenFiles stores the task's working directory once.
func (t *task) storeWrittenFiles() {
	if t.saves > 0 {
		return
	}
	a := t.Assignment
	t.saves++
	delete(t.n.c.promises.shellFiles, a.Task.JobId) // until the acknowledgment, both versions are valid
	t.n.store.addAndReport(&pb.Checkpoint{JobId: a.Task.JobId, Epoch: a.Task.Epoch, Rank: a.Task.Rank, Name: "files", SizeBytes: 1, Files: 1,
		Artifact:       taskconventions.WrittenFilesArtifact(a.Task.JobId, a.JobSubmittedMs, a.Task.Rank, ""),
		ManifestSha256: t.n.store.addUnreported(content{producer: t.id()})})
}

func (t *task) isContentAcknowledged() bool {
	for key, ref := range t.n.store.refs {
		if key.job == t.Assignment.Task.JobId && !ref.acknowledged {
			return false
		}
	}
	return true
}
