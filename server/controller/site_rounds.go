package controller

import (
	"maps"
	"slices"
	"time"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

const (
	// minDefaultGrace is the shortest default time for which a round waits after its first announcement.
	minDefaultGrace = 30 * time.Second
	// roundCheckInterval is the time between two checks of a run while the state does not change. Sessions
	// and stalled copies also affect a run.
	roundCheckInterval = time.Second
)

// siteRoundLoop closes the rounds of jobs that train across sites, and accepts their snapshots. Package
// rounds describes the protocol.
type siteRoundLoop struct {
	proposalSlot
	seen *state.State // state at the last check
	// The runs that have a complete contribution or a next snapshot, by job ID.
	waiting map[string]*openRound
	checkAt time.Duration
}

// openRound is the soft state of a run's open round. A new leader starts the grace period again.
type openRound struct {
	number   uint64
	deadline time.Duration // end of the grace period; 0 before the first announcement
}

func newSiteRoundLoop() *siteRoundLoop {
	return &siteRoundLoop{seen: state.New(), waiting: map[string]*openRound{}}
}

func (l *siteRoundLoop) nextWakeup(c *Controller) time.Duration {
	if len(l.waiting) == 0 {
		return 0
	}
	return earliestAfter(c.now, l.checkAt)
}

func (l *siteRoundLoop) proposalDone(*Controller, ProposalDone, bool) { l.checkAt = 0 }

func (l *siteRoundLoop) run(c *Controller) {
	if !l.canPropose(c, true) {
		return
	}
	isDue := c.now >= l.checkAt || !c.st.SameArtifacts(l.seen)
	for run := range c.st.ChangedSiteRuns(l.seen) {
		isDue = true
		if l.waiting[run.JobId] == nil {
			l.waiting[run.JobId] = &openRound{}
		}
	}
	l.seen = c.st
	if !isDue || len(l.waiting) == 0 {
		return
	}
	l.checkAt = c.now + roundCheckInterval
	var commands []*pb.Command
	for _, id := range slices.Sorted(maps.Keys(l.waiting)) {
		run := c.st.SiteRun(id)
		if rounds.HasUnusableUploads(run, compat.ClusterGeneration(c.st.Cluster()), c.st) {
			discard := &pb.AdvanceRun{JobId: id}
			commands = append(commands, &pb.Command{Op: &pb.Command_AdvanceRun{AdvanceRun: discard}})
			continue
		}
		if !needsLeader(run) {
			delete(l.waiting, id)
			continue
		}
		open := l.waiting[id]
		if advance := c.decideAboutRun(run, open); advance != nil {
			commands = append(commands, &pb.Command{Op: &pb.Command_AdvanceRun{AdvanceRun: advance}})
		}
		l.checkAt = earliestAfter(c.now, l.checkAt, open.deadline)
	}
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

func needsLeader(run *pb.SiteRun) bool {
	hasContributed := func(s *pb.Site) bool { return rounds.IsComplete(s.Contribution) }
	return run.GetNextSnapshot() != nil || slices.ContainsFunc(run.GetSites(), hasContributed)
}

// decideAboutRun returns the next command for a run, or nil if the run must wait.
func (c *Controller) decideAboutRun(run *pb.SiteRun, open *openRound) *pb.AdvanceRun {
	if advance := c.decideAboutSnapshot(run); advance != nil {
		return advance
	}
	if open.number != run.ClosedRound+1 {
		*open = openRound{number: run.ClosedRound + 1}
	}
	advance := &pb.AdvanceRun{JobId: run.JobId, CloseRound: open.number}
	var others []*pb.Site
	for _, s := range run.Sites {
		if !rounds.IsComplete(s.Contribution) || !c.isUploadSafe(run, rounds.ContributionSpan(run, s.Contribution)) {
			others = append(others, s)
			continue
		}
		advance.Announced = append(advance.Announced, s.Contribution.FirstVersion)
		if open.deadline == 0 {
			open.deadline = c.now + c.gracePeriod(s)
		}
	}
	if len(advance.Announced) == 0 || !rounds.CanClose(run) {
		return nil
	}
	if c.now < open.deadline && (slices.ContainsFunc(others, c.isSiteAwaited) || c.awaitsFirstJoin(run)) {
		return nil
	}
	advance.NeedsSnapshot = !c.canFetchHistory(run)
	return advance
}

// gracePeriod returns how long a round waits for the others after a site has made the first announcement.
// By default, the others can take twice as long as that site.
func (c *Controller) gracePeriod(first *pb.Site) time.Duration {
	if first.GraceMs > 0 {
		return time.Duration(first.GraceMs) * time.Millisecond
	}
	// The copy of the contribution belongs to the round, but a time without a leader or without a source does not.
	trainingMS := first.Contribution.CompletedMs - first.JoinedMs
	copyMS := min(c.wallClockMS()-first.Contribution.CompletedMs, time.Hour.Milliseconds())
	return max(time.Duration(trainingMS+copyMS)*time.Millisecond, minDefaultGrace)
}

func (c *Controller) decideAboutSnapshot(run *pb.SiteRun) *pb.AdvanceRun {
	next := run.NextSnapshot
	if next == nil {
		return nil
	}
	span := rounds.SnapshotSpan(run, next)
	drop := &pb.AdvanceRun{JobId: run.JobId, DropSnapshot: next.FirstVersion}
	switch {
	case !rounds.IsComplete(next):
		isOverdue := run.ClosedRound >= next.Round+rounds.SnapshotInterval
		if isOverdue || !c.isSiteRunning(rounds.FindSite(run, next.Site)) {
			return drop
		}
	case c.isUploadSafe(run, span):
		return &pb.AdvanceRun{JobId: run.JobId, KeepSnapshot: next.FirstVersion}
	case !c.allParts(run, span, c.isOnReadyNode):
		return drop
	}
	return nil
}

func (c *Controller) allParts(run *pb.SiteRun, span rounds.Span, test func(*pb.ArtifactVersion) bool) bool {
	for number := range span.Versions() {
		if !test(c.st.ArtifactVersion(run.Artifact, number)) {
			return false
		}
	}
	return true
}

func (c *Controller) isUploadSafe(run *pb.SiteRun, span rounds.Span) bool {
	return c.allParts(run, span, c.planner.IsSitePartSafe)
}

func (c *Controller) isNodeReady(id string) bool {
	return c.st.Node(id).GetState() == pb.NodeState_NODE_STATE_READY
}

func (c *Controller) isOnReadyNode(v *pb.ArtifactVersion) bool {
	return slices.ContainsFunc(v.GetNodeIds(), c.isNodeReady)
}

// canFetchHistory reports whether a new site could compute the shared weights now.
func (c *Controller) canFetchHistory(run *pb.SiteRun) bool {
	for _, span := range rounds.HistorySpans(run) {
		if !c.allParts(run, span, c.isOnReadyNode) {
			return false
		}
	}
	return true
}

func (c *Controller) isSiteAwaited(s *pb.Site) bool {
	isBeingCopied := rounds.IsComplete(s.Contribution) && c.areNodesReady(s.JobId, s.Epoch)
	return isBeingCopied || s.Awaited && c.isSiteRunning(s)
}

// isSiteRunning reports whether the attempt that has joined for a site still runs on reachable nodes.
func (c *Controller) isSiteRunning(s *pb.Site) bool {
	return c.isAttemptRunning(s.GetJobId(), s.GetEpoch())
}

func (c *Controller) isAttemptRunning(jobID string, epoch uint64) bool {
	return c.st.Attempt(jobID, epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE && c.areNodesReady(jobID, epoch)
}

func (c *Controller) areNodesReady(jobID string, epoch uint64) bool {
	for t := range c.st.JobTasks(jobID, epoch) {
		if !c.isNodeReady(t.NodeId) {
			return false
		}
	}
	return true
}

// awaitsFirstJoin reports whether the first round of a run lacks a site that is still starting.
func (c *Controller) awaitsFirstJoin(run *pb.SiteRun) bool {
	if run.ClosedRound > 0 {
		return false
	}
	for j := range c.st.ActiveChildren(run.JobId) {
		if rounds.FindSite(run, j.ArrayIndex).GetEpoch() != j.Epoch && c.isAttemptRunning(j.Id, j.Epoch) {
			return true
		}
	}
	return false
}
