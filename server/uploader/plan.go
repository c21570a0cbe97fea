package uploader

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

// upload is a checkpoint or an artifact version that its store lacks.
type upload struct {
	key       string // a job, an artifact version or a series; at most one upload per key runs at a time
	version   *pb.StoredVersion
	holders   [][]*pb.Node // for each part, the ready nodes that have the part on disk
	keep      int32
	lastError string // the error that the state records
	denied    bool   // the owner may not use the store
	sweep     *sweep // if set, the upload only cleans up the managed copies of a series
}

// finalSaves has, by job ID, the stored checkpoints that were a job's newest save at a later state
// time. Any further save of such a job changes Job.saved_ms.
type finalSaves map[string]*pb.StoredVersion

// planUploads finds the uploads that can start. wasFinal is from the previous plan, and may be nil.
func planUploads(st *state.State, wasFinal finalSaves) *planner {
	p := &planner{st: st, queueStores: map[string]string{}, wasFinal: wasFinal, final: finalSaves{}, managed: map[managedCopy]bool{}}
	for id := range st.CheckpointedJobs() {
		p.addJob(st.Job(id))
	}
	for v := range st.ArtifactVersions("") {
		switch {
		case state.IsManaged(v):
			p.managed[managedCopyOf(v)] = true
		case v.Store != nil && v.Store.StoredMs == 0:
			p.addArtifactVersion(v)
		}
	}
	p.addManagedCopies()
	return p
}

type planner struct {
	st          *state.State
	queueStores map[string]string // cache of queueStore
	table       *access.Table     // nil until needed
	wasFinal    finalSaves

	due     []upload
	waiting bool // another upload lacks a reachable node
	final   finalSaves
	managed map[managedCopy]bool // the managed copies that the state lists
}

func (p *planner) queueStore(queue string) string {
	location, known := p.queueStores[queue]
	if !known {
		location = state.RulesForQueue(p.st, queue).Store
		p.queueStores[queue] = location
	}
	return location
}

// isDenied reports whether a user may not write to location. Nodes use their own credentials, so only a
// cluster operator may use another store than that of the queue.
func (p *planner) isDenied(location, queue, user string, limit *pb.RightsLimit) bool {
	if location == p.queueStore(queue) {
		return false
	}
	if p.table == nil {
		p.table = access.NewTable(p.st)
	}
	return !p.table.Actor(user, limit).CanManageNodes()
}

// addJob adds the job's newest checkpoint that is on reachable disks, if the store has none as new.
func (p *planner) addJob(j *pb.Job) {
	queue := state.JobQueue(j.GetSpec())
	location, stored := cmp.Or(j.GetSpec().GetStore(), p.queueStore(queue)), j.GetStore().GetNewest()
	if stored.GetLocation() != location {
		stored = nil
	}
	if location == "" {
		return
	}
	if stored != nil && stored == p.wasFinal[j.Id] && stored.TimeMs == j.SavedMs && stored.Number == j.SavedStep {
		p.final[j.Id] = stored
		return
	}
	steps := p.st.SavedSteps(j.Id)
	newest := state.NewestUsableStep(steps)
	if newest != nil && !state.IsNewerThanStored(newest, stored) && !state.IsStoredNewer(stored, newest) {
		if p.st.TimeMS() > stored.TimeMs {
			p.final[j.Id] = stored
		}
		return
	}
	for i := range steps {
		step := &steps[i]
		if !step.Usable || !state.IsNewerThanStored(step, stored) {
			continue
		}
		u := upload{key: j.Id, keep: int32(state.CheckpointsToKeep(j)), lastError: j.Store.GetError(), denied: p.isDenied(location, queue, j.User, j.Limit),
			version: &pb.StoredVersion{Location: location, Queue: queue, JobName: state.JobName(j.Spec), JobId: j.Id, OriginMs: j.SubmittedMs, Number: step.Step,
				TimeMs: step.RegisteredMS(), Epoch: step.Epoch, FallbackLevel: step.Main().FallbackLevel, WorldSize: cmp.Or(step.Main().TrainingTasks, step.Main().WorldSize),
				Parts: step.StoredParts(), Order: p.newSaveOrder(step, stored)}}
		for _, c := range step.RequiredCheckpoints() {
			u.holders = append(u.holders, p.readyNodes(c.NodeIds, c.MemoryNodeIds))
		}
		if p.add(u) {
			return
		}
	}
}

// newSaveOrder returns StoredVersion.order for a step that follows previous, which may be nil. A store
// names and sorts its versions by time, so each upload of a job gets a later time.
func (p *planner) newSaveOrder(step *state.SavedStep, previous *pb.StoredVersion) *pb.SaveOrder {
	order := &pb.SaveOrder{Revision: step.Revision, Rank: step.Main().Rank, ObjectTimeMs: step.RegisteredMS()}
	if previous.GetEpoch() > 0 || previous.GetOrder() != nil { // otherwise another job may have uploaded it
		order.ObjectTimeMs = max(order.ObjectTimeMs, objectTimeMS(previous)+1)
	}
	return order
}

func objectTimeMS(v *pb.StoredVersion) int64 { return cmp.Or(v.Order.GetObjectTimeMs(), v.TimeMs) }

func (p *planner) addArtifactVersion(v *pb.ArtifactVersion) {
	location := cmp.Or(v.Store.Location, p.queueStore(v.Store.Queue))
	if location == "" || len(v.NodeIds) == 0 {
		return
	}
	u := upload{key: fmt.Sprintf("%s@%d", v.Artifact, v.Version), holders: [][]*pb.Node{p.readyNodes(v.NodeIds, nil)}, lastError: v.Store.Error, denied: p.isDenied(location, v.Store.Queue, v.User, nil),
		version: &pb.StoredVersion{Location: location, Queue: v.Store.Queue, Artifact: v.Artifact, OriginMs: v.CreatedMs, Number: int64(v.Version), TimeMs: v.CreatedMs,
			Parts: []*pb.StoredPart{{Name: v.ContentName, ManifestSha256: v.ManifestSha256, SizeBytes: v.SizeBytes, Files: v.Files}}}}
	if arrayoutput.HasSeveralParts(v) {
		u.version.ArrayJobId = v.JobId
	}
	p.add(u)
}

// add adds u and returns true if every part has a holder.
func (p *planner) add(u upload) bool {
	if slices.ContainsFunc(u.holders, func(nodes []*pb.Node) bool { return len(nodes) == 0 }) {
		p.waiting = true
		return false
	}
	p.due = append(p.due, u)
	return true
}

func (p *planner) readyNodes(ids, except []string) (nodes []*pb.Node) {
	for _, id := range ids {
		if n := p.st.Node(id); n.GetState() == pb.NodeState_NODE_STATE_READY && !slices.Contains(except, id) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}
