package controller

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/server/replication"
)

// transferState holds the downloads that nodes have reported and the resulting fetch chains. A new
// leader rebuilds the state from the next reports.
type transferState struct {
	tracker replication.FetchTracker
	byNode  map[string][]*pb.Transfer // latest reported downloads by node ID
}

const (
	maxTransfersPerNode = 1024 // further transfers in a report are ignored
	maxDeltaBases       = 4    // delta bases per download ticket
)

// TransfersReceived delivers the complete list of a node's current downloads.
type TransfersReceived struct {
	NodeID    string
	Session   uint64
	Transfers *pb.Transfers
}

// SendRoute is an effect that sends a node the sources for a download, or an error if there are
// none. The caller adds a download ticket that also covers Bases, the digests usable for delta
// transfer.
type SendRoute struct {
	NodeID  string
	Session uint64
	Route   *pb.Route // the ticket is not set yet
	Bases   [][]byte
}

func (TransfersReceived) isEvent() {}
func (SendRoute) isEffect()        {}

func (c *Controller) handleTransfers(ev TransfersReceived) {
	s := c.currentSession(ev.NodeID, ev.Session)
	if s == nil || s.phase != phaseLive {
		return // the agent repeats the report
	}
	c.syncView()
	m := &c.transfers
	list := ev.Transfers.GetTransfers()
	list = list[:min(len(list), maxTransfersPerNode)]
	c.planner.RecordTransfers(s.node, m.byNode[s.node], list, c.now)
	var orders []replication.SourceAssignment
	for _, before := range m.byNode[s.node] {
		same := func(d []byte) bool { return bytes.Equal(d, before.ContentSha256) }
		continues := func(t *pb.Transfer) bool { return same(t.ContentSha256) && t.Selection == before.Selection }
		if !slices.ContainsFunc(list, continues) {
			complete := slices.ContainsFunc(ev.Transfers.GetWholeSha256(), same)
			orders = append(orders, m.tracker.EndFetch(s.node, chainKey(before), complete)...)
		}
	}
	if m.byNode == nil {
		m.byNode = map[string][]*pb.Transfer{}
		m.tracker.IsOutboundOnly = func(node string) bool { return c.st.Node(node).GetUnreached() != "" }
	}
	if m.byNode[s.node] = list; len(list) == 0 {
		delete(m.byNode, s.node)
	}
	for _, t := range list {
		orders = append(orders, c.trackTransfer(s, t)...)
	}
	c.sendRoutes(orders)
}

// chainKey identifies a download for the FetchTracker. A node can relay only the files that it fetches,
// so each selection of files has its own chains.
func chainKey(t *pb.Transfer) string {
	key := hex.EncodeToString(t.ContentSha256)
	if t.Selection != 0 {
		key += "/" + strconv.FormatUint(t.Selection, 16)
	}
	return key
}

func digestOfChainKey(key string) ([]byte, error) {
	digest, _, _ := strings.Cut(key, "/")
	return hex.DecodeString(digest)
}

// trackTransfer records one reported download and returns the resulting source assignments. If the
// node is not supposed to have the content, a ticket request gets an error route.
func (c *Controller) trackTransfer(s *session, t *pb.Transfer) []replication.SourceAssignment {
	wanted, mayFetch := c.findWantedContent(s, string(t.ContentSha256))
	if !mayFetch && t.RoundPart != 0 {
		wanted, mayFetch = c.findRoundPart(s.node, t)
	}
	if !mayFetch {
		if t.TicketWanted {
			c.effects = append(c.effects, SendRoute{NodeID: s.node, Session: s.id, Route: &pb.Route{ContentSha256: t.ContentSha256, Fault: &pb.Fault{
				Kind: pb.ErrorKind_ERROR_KIND_UNAVAILABLE, Message: "the leader has not scheduled a transfer of this content to this node"}}})
		}
		return nil
	}
	digest := chainKey(t)
	holders := c.planner.ReadyHolders(wanted, s.node)
	orders := c.transfers.tracker.RecordFetch(replication.FetchReport{Node: s.node, Digest: digest, DoneBytes: t.DoneBytes, Rate: float64(t.Rate),
		Sources: t.SourceIds, Failing: t.FailingIds}, holders)
	if !t.TicketWanted || slices.ContainsFunc(orders, func(o replication.SourceAssignment) bool { return o.Node == s.node }) {
		return orders
	}
	return append(orders, replication.SourceAssignment{Node: s.node, Digest: digest, Sources: c.transfers.tracker.AssignedSources(s.node, digest)})
}

// findWantedContent returns the content with the given digest that a node may fetch. That is a replica
// that the plan assigns to the node, or content that the assignment of one of its tasks lists.
func (c *Controller) findWantedContent(s *session, digest string) (ref stored.Ref, ok bool) {
	if ref, ok = c.planner.FindFetch(s.node, digest); ok {
		return ref, true
	}
	for t := range c.st.NodeTasks(s.node) {
		if ref, ok = s.tasks[t.Id].findNeed(digest); ok && !state.IsTaskTerminal(t.State) {
			return ref, true
		}
	}
	return stored.Ref{}, false
}

// findRoundPart returns the part that a transfer names, if the part belongs to the rounds of one of the
// node's tasks.
func (c *Controller) findRoundPart(nodeID string, transfer *pb.Transfer) (ref stored.Ref, ok bool) {
	for t := range c.st.NodeTasks(nodeID) {
		run := c.st.SiteRunOf(c.st.Job(t.JobId))
		v := c.st.ArtifactVersion(run.GetArtifact(), transfer.RoundPart)
		if v != nil && state.IsTaskLive(t.State) && bytes.Equal(v.ManifestSha256, transfer.ContentSha256) {
			return stored.Ref{Key: stored.VersionKey(v), Digest: string(v.ManifestSha256)}, true
		}
	}
	return stored.Ref{}, false
}

// findNeed returns the content with the given digest in the task's assignment. The task may be nil.
func (at *agentTask) findNeed(digest string) (ref stored.Ref, ok bool) {
	if at == nil || digest == "" {
		return stored.Ref{}, false
	}
	for _, need := range at.needs {
		if need.Digest == digest {
			return need, true
		}
	}
	ref, ok = at.gangNeeds[digest]
	return ref, ok
}

// explainFailingFetch describes the first task of a job that has not started because every source of
// its content is failing. It returns nil if there is no such task.
func (c *Controller) explainFailingFetch(j *pb.Job) *pb.Explanation {
	if len(c.transfers.byNode) == 0 {
		return nil
	}
	for t := range c.st.JobTasks(j.Id, j.Epoch) {
		s := c.sessions[t.NodeId]
		if s == nil || t.State != pb.TaskState_TASK_STATE_ASSIGNED {
			continue
		}
		for _, fetch := range c.transfers.byNode[t.NodeId] {
			if len(fetch.SourceIds) > 0 || len(fetch.FailingIds) == 0 {
				continue
			}
			if need, ok := s.tasks[t.Id].findNeed(string(fetch.ContentSha256)); ok {
				return c.describeFailingFetch(t, need, fetch)
			}
		}
	}
	return nil
}

func (c *Controller) describeFailingFetch(t *pb.Task, content stored.Ref, fetch *pb.Transfer) *pb.Explanation {
	reason := fmt.Sprintf("rank %d on %s cannot fetch %s from node %s", t.Rank, c.nodeName(t.NodeId), content, c.nodeName(fetch.FailingIds[0]))
	if fetch.Reason != "" {
		reason += ": " + fetch.Reason
	}
	return &pb.Explanation{Reason: reason, Remedy: "the agent retries the transfer; check that both agents are running and that the firewall allows connections between them"}
}

// sendRoutes sends source assignments to nodes. A node without a live session is skipped and
// requests a route again later.
func (c *Controller) sendRoutes(orders []replication.SourceAssignment) {
	for _, o := range orders {
		s := c.sessions[o.Node]
		digest, err := digestOfChainKey(o.Digest)
		if s == nil || s.phase != phaseLive || err != nil {
			continue
		}
		r := &pb.Route{ContentSha256: digest}
		for _, id := range o.Sources {
			if n := c.st.Node(id); n != nil {
				r.Sources = append(r.Sources, &pb.RouteSource{NodeId: id, Addr: n.Addr})
			}
		}
		if len(r.Sources) == 0 {
			r.Fault = &pb.Fault{Kind: pb.ErrorKind_ERROR_KIND_NOT_FOUND, Message: "no reachable node stores this content"}
		}
		route := SendRoute{NodeID: s.node, Session: s.id, Route: r}
		if isWhole := len(o.Digest) == hex.EncodedLen(len(digest)); isWhole {
			route.Bases = c.deltaBases(s, digest)
		}
		c.effects = append(c.effects, route)
	}
}

// deltaBases returns the digests of content on a node that can serve as the base for a delta
// transfer of digest, newest first. The bases are other steps of the same checkpoint rank, or other
// versions of the same artifact.
func (c *Controller) deltaBases(s *session, digest []byte) [][]byte {
	wanted, ok := c.findWantedContent(s, string(digest))
	if !ok || state.PurposeOf(c.st, wanted.Artifact).Kind == stored.Rounds { // the parts of rounds do not resemble each other
		return nil
	}
	var bases [][]byte
	if wanted.IsPart() {
		for part := range c.st.NodeCheckpoints(s.node) {
			isEmpty := part.Tree.GetState() == pb.TreeState_TREE_STATE_WRITING
			if part.JobId == wanted.JobID && part.Rank == wanted.Rank && !isEmpty {
				bases = append(bases, part.ManifestSha256)
			}
		}
	} else {
		for v := range c.st.NodeArtifacts(s.node) {
			if v.Artifact == wanted.Artifact && v.Version != wanted.Version {
				bases = append(bases, v.ManifestSha256)
			}
		}
		bases = append(bases, c.weightDeltaBases(s.node, digest)...)
	}
	bases = slices.DeleteFunc(bases, func(base []byte) bool { return bytes.Equal(base, digest) })
	slices.Reverse(bases)
	return bases[:min(len(bases), maxDeltaBases)]
}

// dropNodeTransfers removes a node from all fetch chains and reroutes the affected downloads.
func (c *Controller) dropNodeTransfers(node string) {
	delete(c.transfers.byNode, node)
	c.sendRoutes(c.transfers.tracker.RemoveNode(node))
}

// ListTransfers returns the downloads that nodes last reported, ordered by node ID.
func (c *Controller) ListTransfers() (out []*pb.TransferView) {
	for _, id := range slices.Sorted(maps.Keys(c.transfers.byNode)) {
		for _, t := range c.transfers.byNode[id] {
			v := &pb.TransferView{Transfer: t, NodeId: id, NodeName: c.st.Node(id).GetName()}
			for _, from := range t.SourceIds {
				v.SourceNames = append(v.SourceNames, c.st.Node(from).GetName())
			}
			out = append(out, v)
		}
	}
	return out
}
