package state

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// This file counts the copies of artifact versions and checkpoints.

// maxSummaryNames is the maximum number of names in a ContentSummary.
const maxSummaryNames = 10

// storedContent is an artifact version or one rank's checkpoint. Either version or part is set.
type storedContent struct {
	version *pb.ArtifactVersion
	part    *pb.Checkpoint
	// isStored is true if a store has a verified copy of the content, or a newer checkpoint of its job.
	isStored bool
}

func (c storedContent) holders() []string {
	if c.version != nil {
		return c.version.NodeIds
	}
	return c.part.NodeIds
}

// isInMemoryOn reports whether the copy on a node is not on disk.
func (c storedContent) isInMemoryOn(nodeID string) bool {
	return slices.Contains(c.part.GetMemoryNodeIds(), nodeID)
}

// addTo adds the content to a summary, which may be nil, and returns the summary.
func (c storedContent) addTo(s *pb.ContentSummary) *pb.ContentSummary {
	if s == nil {
		s = &pb.ContentSummary{}
	}
	if c.version != nil {
		s.ArtifactVersions++
	} else {
		s.Checkpoints++
	}
	s.SizeBytes += c.version.GetSizeBytes() + c.part.GetSizeBytes()
	switch {
	case len(s.Names) == maxSummaryNames:
	case taskconventions.IsWrittenFilesArtifact(c.version.GetArtifact()) && c.version.Origin == nil: // a push has an origin
		s.Names = append(s.Names, "written files of "+c.version.Source)
	case c.version != nil:
		s.Names = append(s.Names, fmt.Sprintf("artifact %s@%d", c.version.Artifact, c.version.Version))
	default:
		s.Names = append(s.Names, fmt.Sprintf("checkpoint %s@%d rank %d", c.part.JobId, c.part.Step, c.part.Rank))
	}
	return s
}

// contentReader is implemented by State and Txn.
type contentReader interface {
	Job(id string) *pb.Job
	Node(id string) *pb.Node
	Supports(version uint32) bool
	SavedSteps(jobID string) []SavedStep
}

// neededContent returns the versions, followed by the checkpoints from which the jobs of parts can
// resume. parts must be grouped by job. A checkpoint that is only in memory counts only if it
// belongs to the job's newest usable step, because older steps in memory are about to be deleted.
func neededContent(r contentReader, versions iter.Seq[*pb.ArtifactVersion], parts iter.Seq[*pb.Checkpoint]) (all []storedContent) {
	countsStores := r.Supports(stateversion.RemovalLoss)
	for v := range versions {
		all = append(all, storedContent{version: v, isStored: countsStores && v.Store.GetStoredMs() > 0})
	}
	job := ""
	for part := range parts {
		if part.JobId == job {
			continue
		}
		job = part.JobId
		steps := r.SavedSteps(job)
		newest := NewestUsableStep(steps)
		listed := map[*pb.Checkpoint]bool{} // recovery points can share a part
		stored := r.Job(job).GetStore().GetNewest()
		for i := range steps {
			isStored := countsStores && steps[i].Usable && !IsNewerThanStored(&steps[i], stored)
			for _, c := range steps[i].RequiredCheckpoints() {
				if steps[i].Usable && (&steps[i] == newest || isOnDisk(c)) && !listed[c] {
					listed[c] = true
					all = append(all, storedContent{part: c, isStored: isStored})
				}
			}
		}
	}
	return all
}

func isOnDisk(c *pb.Checkpoint) bool { return len(c.NodeIds) > len(c.MemoryNodeIds) }

// withoutOtherCopy returns the content of a node that has no copy on another node that satisfies
// counts. A copy in memory does not replace a copy on disk.
func withoutOtherCopy(r contentReader, all []storedContent, nodeID string, counts func(*pb.Node) bool) (only []storedContent) {
	for _, c := range all {
		replaces := func(id string) bool {
			return id != nodeID && counts(r.Node(id)) && (!c.isInMemoryOn(id) || c.isInMemoryOn(nodeID))
		}
		if slices.Contains(c.holders(), nodeID) && !slices.ContainsFunc(c.holders(), replaces) {
			only = append(only, c)
		}
	}
	return only
}

// summarize returns nil for an empty list.
func summarize(all []storedContent) (s *pb.ContentSummary) {
	for _, c := range all {
		s = c.addTo(s)
	}
	return s
}

func isNodeReady(n *pb.Node) bool { return n.GetState() == pb.NodeState_NODE_STATE_READY }

// ContentToCopy summarizes the content of a node that has no copy on another node that is ready and
// not drained. A drain is not complete until the result is nil.
func (s *State) ContentToCopy(nodeID string) *pb.ContentSummary {
	all := neededContent(s, s.NodeArtifacts(nodeID), s.NodeCheckpoints(nodeID))
	return summarize(withoutOtherCopy(s, all, nodeID, IsNodeInService))
}

// HasNeededContent reports whether a node stores an artifact version, or a checkpoint from which a job
// can resume, that is not in a store.
func (s *State) HasNeededContent(nodeID string) bool {
	all := neededContent(s, s.NodeArtifacts(nodeID), s.NodeCheckpoints(nodeID))
	return slices.ContainsFunc(all, func(c storedContent) bool { return !c.isStored })
}

// IsNodeInService reports whether a node is ready and not drained.
func IsNodeInService(n *pb.Node) bool { return isNodeReady(n) && n.Drain == nil }

// partsOfIncompleteSteps returns the parts of the steps that the ranks of a node's active jobs may
// still complete. A rank can exit before the other ranks have saved the same step.
func (s *State) partsOfIncompleteSteps(nodeID string) (all []storedContent) {
	job := ""
	for part := range s.NodeCheckpoints(nodeID) {
		if part.JobId == job {
			continue
		}
		job = part.JobId
		if now := s.Job(job).GetState(); now != pb.JobState_JOB_STATE_RUNNING && now != pb.JobState_JOB_STATE_STOPPING {
			continue
		}
		steps := s.SavedSteps(job)
		for i := 0; i < min(len(steps), RetainedPartialSteps) && !steps[i].Usable; i++ {
			for _, c := range steps[i].Ranks {
				if c.Fault == "" {
					all = append(all, storedContent{part: c})
				}
			}
		}
	}
	return all
}

// LastCopies summarizes the content of a node that neither another ready node nor a store has, or
// returns nil. A copy on an unreachable node does not count, because that node may never return.
func (s *State) LastCopies(nodeID string) *pb.ContentSummary {
	return lastCopies(s, neededContent(s, s.NodeArtifacts(nodeID), s.NodeCheckpoints(nodeID)), nodeID)
}

// LastCopies is like State.LastCopies.
func (t *Txn) LastCopies(nodeID string) *pb.ContentSummary {
	return lastCopies(t, neededContent(t, slices.Values(t.NodeArtifacts(nodeID)), slices.Values(t.NodeCheckpoints(nodeID))), nodeID)
}

func lastCopies(r contentReader, all []storedContent, nodeID string) *pb.ContentSummary {
	unstored := slices.DeleteFunc(all, func(c storedContent) bool { return c.isStored })
	return summarize(withoutOtherCopy(r, unstored, nodeID, isNodeReady))
}

// LastCopiesFault returns the error that rejects the removal of a node with the given last copies.
func LastCopiesFault(n *pb.Node, last *pb.ContentSummary) *pb.Fault {
	return NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT,
		fmt.Sprintf("start the agent of a node that has a copy, and wait until llmos status shows no under-replicated data; or accept the loss with llmos nodes rm %s --force", n.Name),
		"node %s was not removed, because no other ready node has a copy of %s", n.Name, humanize.Content(last))
}

// ContentHealth summarizes the content that has fewer copies than requested. A cluster that has
// fewer nodes in service than the requested number of copies needs only one copy per node.
func (s *State) ContentHealth() *pb.ContentHealth {
	h := &pb.ContentHealth{CheckpointsLost: s.Cluster().GetCheckpointsLost()}
	inService := 0
	var limited []*pb.Node // the nodes in service that are limited to queues
	for n := range s.Nodes() {
		if n.Drain == nil {
			inService++
			if len(n.Queues) > 0 {
				limited = append(limited, n)
			}
		}
	}
	for _, c := range neededContent(s, s.ArtifactVersions(""), s.Checkpoints()) {
		ready, wanted, queue := 0, c.version.GetCopies(), s.Artifact(c.version.GetArtifact()).GetQueue()
		for _, id := range c.holders() {
			if isNodeReady(s.Node(id)) {
				ready++
			}
		}
		if c.part != nil {
			spec := s.Job(c.part.JobId).GetSpec()
			wanted, queue = spec.GetCheckpoint().GetCopies(), JobQueue(spec)
		}
		targets := inService - CountNodesExcluding(limited, queue)
		if targets == 0 && c.part == nil {
			targets = len(slices.DeleteFunc(slices.Clone(limited), func(n *pb.Node) bool { return !NodeCanReadArtifactsOf(n, queue) }))
		}
		switch {
		case len(c.holders()) == 0 && c.isStored:
		case len(c.holders()) == 0:
			h.Lost = c.addTo(h.Lost)
		case ready == 0:
			h.Unavailable = c.addTo(h.Unavailable)
		case c.part != nil && !isOnDisk(c.part): // by design, only some steps in memory are replicated
		case ready < min(cmp.Or(int(wanted), DefaultReplicaCount), targets):
			h.UnderReplicated = c.addTo(h.UnderReplicated)
		}
	}
	return h
}

// CountLostCheckpoint records that the last copy of a checkpoint was lost. The checkpoint's own
// record is deleted, so only this count remains.
func (t *Txn) CountLostCheckpoint() {
	next := proto.CloneOf(t.Cluster())
	next.CheckpointsLost++
	t.PutCluster(next)
}
