package controller

import (
	"cmp"
	"math"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file frees disk space on the nodes that lack space. It takes the results of old jobs, oldest first, in three steps:
//
//  1. A node deletes the copies that another node also has.
//  2. A node with space fetches the other results, so that step 1 of the next plan applies to them.
//  3. If no node has the space for a result, the job is archived and loses its results.
//
// The same steps empty a node whose host a pool would otherwise rent without end.

const (
	// lowDiskInterval is the time between two plans. It lets the nodes delete the content and report their free space again.
	lowDiskInterval = 3 * time.Minute
	// maxLowDiskMoves limits the results that the nodes fetch at the same time.
	maxLowDiskMoves = 256
	// maxMoveTime is how long a result may take to move. After that time, the result counts as fitting nowhere.
	maxMoveTime = 24 * time.Hour
)

// lowDiskPlan is the work that frees disk space.
type lowDiskPlan struct {
	copies []*pb.LowDiskCopy
	moves  map[stored.Key]string // the ID of the node that fetches each result
	jobs   []*pb.LowDiskJob

	movingSince map[stored.Key]time.Duration // also of the moves that have taken too long
}

// storedResult is a checkpoint part, or a version with written files.
type storedResult struct {
	key     stored.Key
	owner   *pb.Job  // see resultOwner
	holders []string // IDs of the nodes that have the result on disk, after the planned deletions
	bytes   int64
}

type lowDiskPlanner struct {
	lowDiskPlan
	c         *Controller
	missing   map[string]int64 // the space that each node still lacks, by node ID
	spare     map[string]int64 // the space that each receiver still has, by node ID
	receivers []*pb.Node
	results   []*storedResult // the old results on the nodes that lack space, oldest first
}

// planLowDisk returns the work that covers the space that the nodes lack. previous is the last plan.
func (c *Controller) planLowDisk(previous lowDiskPlan) lowDiskPlan {
	p := &lowDiskPlanner{c: c, missing: map[string]int64{}, spare: map[string]int64{}}
	for n := range c.st.Nodes() {
		if state.IsPoolWaitOver(n, c.wallClockMS()) && !c.hasLastCopyOfLastingData(n.Id) {
			p.missing[n.Id] = math.MaxInt64
		} else if bytes := n.LocalData.GetMissingDiskBytes(); bytes > 0 && n.State == pb.NodeState_NODE_STATE_READY {
			p.missing[n.Id] = bytes
		} else if state.IsNodeInService(n) {
			p.receivers = append(p.receivers, n)
			p.spare[n.Id] = n.LocalData.GetSpareDiskBytes()
		}
	}
	if len(p.missing) == 0 || !c.st.Supports(stateversion.LastingResults) {
		return lowDiskPlan{}
	}
	p.findResults()
	p.deleteSurplusCopies()
	p.moveResults(previous)
	// The free space is known again only after the other steps have finished.
	if len(p.copies)+len(p.moves) == 0 && c.st.SchedulerConfig().GetCheckpointRetentionMs() == 0 {
		p.archiveJobs()
	}
	return p.lowDiskPlan
}

// hasLastCopyOfLastingData reports whether a node has an artifact version that never expires, and that no node in service
// has. A pool keeps such a node, so the deletion of results would save nothing.
func (c *Controller) hasLastCopyOfLastingData(nodeID string) bool {
	for v := range c.st.NodeArtifacts(nodeID) {
		hasCopy := slices.ContainsFunc(v.NodeIds, func(id string) bool { return state.IsNodeInService(c.st.Node(id)) })
		if !hasCopy && (v.KeepMs == 0 || v.Pin != nil) {
			return true
		}
	}
	return false
}

func (p *lowDiskPlanner) lacksSpace(nodeID string) bool { return p.missing[nodeID] > 0 }

func (p *lowDiskPlanner) findResults() {
	st := p.c.st
	add := func(key stored.Key, jobID string, holders, inMemory []string, bytes int64) {
		if !slices.ContainsFunc(holders, p.lacksSpace) {
			return
		}
		if owner := st.Job(p.c.resultOwner(jobID)); state.HasOldResults(owner, p.c.wallClockMS()) {
			onDisk := slices.DeleteFunc(slices.Clone(holders), func(id string) bool { return slices.Contains(inMemory, id) })
			p.results = append(p.results, &storedResult{key, owner, onDisk, bytes})
		}
	}
	for part := range st.Checkpoints() {
		add(stored.PartKey(part), part.JobId, part.NodeIds, part.MemoryNodeIds, part.SizeBytes)
	}
	for _, v := range p.c.writtenVersions() {
		add(stored.VersionKey(v), state.WriterOfFiles(st, v).Id, v.NodeIds, nil, v.SizeBytes)
	}
	slices.SortStableFunc(p.results, func(a, b *storedResult) int { return cmp.Compare(a.owner.FinishedMs, b.owner.FinishedMs) })
}

func (p *lowDiskPlanner) deleteSurplusCopies() {
	for _, r := range p.results {
		for _, id := range slices.Clone(r.holders) {
			keeps := func(other string) bool { return other != id && state.IsNodeInService(p.c.st.Node(other)) }
			if !p.lacksSpace(id) || !slices.ContainsFunc(r.holders, keeps) || len(p.copies) == maxRecordsPerCollect {
				continue
			}
			p.copies = append(p.copies, &pb.LowDiskCopy{NodeId: id, Content: r.key.Wire()})
			p.missing[id] -= r.bytes
			r.holders = slices.DeleteFunc(r.holders, func(other string) bool { return other == id })
		}
	}
}

func (p *lowDiskPlanner) moveResults(previous lowDiskPlan) {
	p.moves = map[stored.Key]string{}
	p.movingSince = map[stored.Key]time.Duration{}
	var mostSpare int64 // spares the search for a result that fits nowhere
	for _, n := range p.receivers {
		mostSpare = max(mostSpare, p.spare[n.Id])
	}
	for _, r := range p.results {
		i := slices.IndexFunc(r.holders, p.lacksSpace)
		if i < 0 || len(p.moves) == maxLowDiskMoves {
			continue
		}
		since, hasStarted := previous.movingSince[r.key]
		if !hasStarted {
			since = p.c.now
		}
		if p.c.now-since >= maxMoveTime {
			p.movingSince[r.key] = since
			continue
		}
		receiver := previous.moves[r.key] // a fetch continues, although it has used up the node's space
		if _, canReceive := p.spare[receiver]; !canReceive {
			receiver = ""
		}
		if receiver == "" && r.bytes <= mostSpare {
			receiver = p.pickReceiver(r)
		}
		if receiver != "" {
			p.moves[r.key] = receiver
			p.movingSince[r.key] = since
			p.spare[receiver] -= r.bytes
			p.missing[r.holders[i]] -= r.bytes
		}
	}
}

// pickReceiver returns the node with the most space for a result, or "" if no node has the space.
func (p *lowDiskPlanner) pickReceiver(r *storedResult) (best string) {
	queue := state.JobQueue(r.owner.Spec)
	for _, n := range p.receivers {
		if spare := p.spare[n.Id]; spare >= r.bytes && spare > p.spare[best] && state.NodeAllowsQueue(n, queue) {
			best = n.Id
		}
	}
	return best
}

// isLastCopy reports whether no node with space has a result. A drained or unreachable node can return to service.
func (p *lowDiskPlanner) isLastCopy(r *storedResult) bool {
	return !slices.ContainsFunc(r.holders, func(id string) bool {
		_, needsSpace := p.missing[id]
		return !needsSpace && p.c.st.Node(id).GetState() != pb.NodeState_NODE_STATE_LOST
	})
}

// archiveJobs selects the jobs that lose their results. It spares the jobs from which another job resumes.
func (p *lowDiskPlanner) archiveJobs() {
	isNeeded := map[string]bool{}
	for j := range p.c.st.UnfinishedJobs() {
		for _, needed := range []string{j.Spec.GetResume().GetJob(), j.Spec.GetService().GetWeights().GetJob()} {
			for id := range taskconventions.JobAndParents(needed) {
				isNeeded[id] = true
			}
		}
	}
	byOwner := map[*pb.Job][]*storedResult{}
	for _, r := range p.results {
		byOwner[r.owner] = append(byOwner[r.owner], r)
	}
	for _, r := range p.results {
		i := slices.IndexFunc(r.holders, p.lacksSpace)
		if i < 0 || !p.isLastCopy(r) || byOwner[r.owner] == nil || isNeeded[r.owner.Id] || p.c.waitsForEvaluations(r.owner) {
			continue
		}
		if p.jobs = append(p.jobs, &pb.LowDiskJob{JobId: r.owner.Id, NodeId: r.holders[i]}); len(p.jobs) == maxRecordsPerCollect {
			return
		}
		for _, deleted := range byOwner[r.owner] {
			for _, id := range deleted.holders {
				if p.lacksSpace(id) {
					p.missing[id] -= deleted.bytes
				}
			}
		}
		delete(byOwner, r.owner)
	}
}
