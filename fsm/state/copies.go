package state

import (
	"fmt"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/util/humanize"
)

// This file counts the copies of artifact versions and checkpoints.

// maxSummaryNames is the maximum number of names in a ContentSummary.
const maxSummaryNames = 10

// storedContent is an artifact version, one rank's checkpoint, or the changes that the writer of a volume
// has not stored yet. One of version, part and volume is set.
type storedContent struct {
	version *pb.ArtifactVersion
	kind    pb.ArtifactKind // of version
	part    *pb.Checkpoint
	volume  *pb.Volume
	// isStored is true if a store has a verified copy of the content, or a newer checkpoint of its job.
	isStored bool
}

func (c storedContent) holders() []string {
	switch {
	case c.version != nil:
		return c.version.NodeIds
	case c.volume != nil:
		return []string{c.volume.NodeId}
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
	isVolumeVersion := c.kind == stored.Volume
	if c.version.GetVolume() != nil && slices.Contains(s.Names, c.version.Source) { // another version of the same volume
		s.SizeBytes += c.version.Volume.AddedBytes
		return s
	}
	switch {
	case c.volume != nil || isVolumeVersion:
		s.Volumes++
	case c.version != nil:
		s.ArtifactVersions++
	default:
		s.Checkpoints++
	}
	s.SizeBytes += c.version.GetSizeBytes() + c.part.GetSizeBytes() + c.volume.GetUsedBytes()
	switch {
	case len(s.Names) == maxSummaryNames:
	case c.volume != nil:
		s.Names = append(s.Names, "the changes to volume "+c.volume.Definition.Name)
	case isVolumeVersion:
		s.Names = append(s.Names, c.version.Source)
	case c.kind == stored.Rounds:
		if !slices.Contains(s.Names, c.version.Source) {
			s.Names = append(s.Names, c.version.Source)
		}
	case c.kind == stored.WrittenFiles && c.version.Origin == nil: // a push has an origin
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
	ArtifactReader
	Node(id string) *pb.Node
	Supports(version uint32) bool
	SavedSteps(jobID string) []SavedStep
}

func versionContent(r contentReader, v *pb.ArtifactVersion) storedContent {
	isStored := r.Supports(stateversion.RemovalLoss) && v.Store.GetStoredMs() > 0
	return storedContent{version: v, kind: PurposeOf(r, v.Artifact).Kind, isStored: isStored}
}

// appendNeededVersion omits a version that only the history of a volume keeps, if it never got a second copy.
// Such a version may fit on no other node. It also omits an image, which another node can import again.
func appendNeededVersion(all []storedContent, r contentReader, v *pb.ArtifactVersion) []storedContent {
	if s := v.Volume; s.GetExpiresMs() > 0 && !s.HadCopies && s.CrashedMs == 0 || v.Image != nil {
		return all
	}
	return append(all, versionContent(r, v))
}

// jobsOfParts returns the distinct jobs of parts, which must be grouped by job.
func jobsOfParts(parts iter.Seq[*pb.Checkpoint]) (ids []string) {
	for part := range parts {
		if len(ids) == 0 || ids[len(ids)-1] != part.JobId {
			ids = append(ids, part.JobId)
		}
	}
	return ids
}

// neededContent returns a node's artifact versions, its changes to volumes, and its checkpoints that jobs need.
func (x *ContentIndex) neededContent(nodeID string) (all []storedContent) {
	for v := range x.st.NodeArtifacts(nodeID) {
		all = appendNeededVersion(all, x.st, v)
	}
	all = appendVolumeChanges(all, x.st.NodeVolumes(nodeID))
	for _, id := range jobsOfParts(x.st.NodeCheckpoints(nodeID)) {
		all = append(all, x.job(id).neededPartsOn(nodeID)...)
	}
	return all
}

func appendVolumeChanges(all []storedContent, volumes iter.Seq[*pb.Volume]) []storedContent {
	for v := range volumes {
		if v.Writer != nil {
			all = append(all, storedContent{volume: v})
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
func (x *ContentIndex) ContentToCopy(nodeID string) *pb.ContentSummary {
	return summarize(withoutOtherCopy(x.st, x.neededContent(nodeID), nodeID, IsNodeInService))
}

// HasNeededContent reports whether a node stores an artifact version, or a checkpoint that a job
// needs, that is not in a store.
func (x *ContentIndex) HasNeededContent(nodeID string) bool {
	return slices.ContainsFunc(x.neededContent(nodeID), func(c storedContent) bool { return !c.isStored })
}

// IsNodeInService reports whether a node is ready and not drained.
func IsNodeInService(n *pb.Node) bool { return isNodeReady(n) && n.Drain == nil }

// partsOfIncompleteSteps returns a node's parts of the steps that active jobs may still complete.
func (x *ContentIndex) partsOfIncompleteSteps(nodeID string) (all []storedContent) {
	for _, id := range jobsOfParts(x.st.NodeCheckpoints(nodeID)) {
		all = append(all, x.job(id).incompletePartsOn(nodeID)...)
	}
	return all
}

// LastCopies summarizes the content of a node that neither another ready node nor a store has, or
// returns nil. A copy on an unreachable node does not count, because that node may never return.
func (s *State) LastCopies(nodeID string) *pb.ContentSummary {
	return lastCopies(s, NewContentIndex(s).neededContent(nodeID), nodeID)
}

// LastCopies is like State.LastCopies.
func (t *Txn) LastCopies(nodeID string) *pb.ContentSummary {
	var all []storedContent
	for _, v := range t.NodeArtifacts(nodeID) {
		all = appendNeededVersion(all, t, v)
	}
	all = appendVolumeChanges(all, slices.Values(t.NodeVolumes(nodeID)))
	for _, id := range jobsOfParts(slices.Values(t.NodeCheckpoints(nodeID))) {
		all = append(all, newJobContent(t, id).neededParts()...)
	}
	return lastCopies(t, all, nodeID)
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

// CountLostCheckpoint records that the last copy of a checkpoint was lost. The checkpoint's own
// record is deleted, so only this count remains.
func (t *Txn) CountLostCheckpoint() {
	next := proto.CloneOf(t.Cluster())
	next.CheckpointsLost++
	t.PutCluster(next)
}
