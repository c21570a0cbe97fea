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
	// The results of areNodesReady since the last change to the jobs or the nodes.
	readyAttempts map[siteAttempt]bool
}

type siteAttempt struct {
	jobID string
	epoch uint64
}

// openRound is the soft state of a run's open round. A new leader starts the grace period again.
type openRound struct {
	number   uint64
	deadline time.Duration // end of the grace period; 0 before the first announcement
	first    *pb.Site      // the site that has made the first announcement, as it was then
	// A run is checked after every change to any part. These fields spare a check from reading all parts.
	scanned             scanInputs       // the inputs of the last scan that found no unusable upload
	safeParts           map[uint64]int32 // the number of leading parts that were safe, by first version of a complete upload
	isSnapshotReachable bool             // all parts of the next snapshot were on ready nodes after that scan
}

// scanInputs holds everything that can make an open upload unusable or unreachable.
type scanInputs struct {
	artifact    string
	generation  compat.Generation
	nextVersion uint64
	partLosses  uint64
	complete    []uint64 // the first versions of the complete uploads
}

func (a scanInputs) equal(b scanInputs) bool {
	isSameRun := a.artifact == b.artifact && a.generation == b.generation && a.nextVersion == b.nextVersion
	return isSameRun && a.partLosses == b.partLosses && slices.Equal(a.complete, b.complete)
}

// runCheck is one check of a run. It reads a constant number of parts for each site, amortized over a round.
type runCheck struct {
	*Controller
	run           *pb.SiteRun
	open          *openRound
	readyAttempts map[siteAttempt]bool
}

func newSiteRoundLoop() *siteRoundLoop {
	return &siteRoundLoop{seen: state.New(), waiting: map[string]*openRound{}, readyAttempts: map[siteAttempt]bool{}}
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
			l.waiting[run.JobId] = &openRound{safeParts: map[uint64]int32{}}
		}
	}
	if !c.st.SameWork(l.seen) {
		clear(l.readyAttempts)
	}
	l.seen = c.st
	if !isDue || len(l.waiting) == 0 {
		return
	}
	l.checkAt = c.now + roundCheckInterval
	var commands []*pb.Command
	for _, id := range slices.Sorted(maps.Keys(l.waiting)) {
		run := c.st.SiteRun(id)
		open := l.waiting[id]
		check := &runCheck{Controller: c, run: run, open: open, readyAttempts: l.readyAttempts}
		if run != nil && check.hasUnusableUploads() {
			discard := &pb.AdvanceRun{JobId: id}
			commands = append(commands, &pb.Command{Op: &pb.Command_AdvanceRun{AdvanceRun: discard}})
			continue
		}
		if !needsLeader(run) {
			delete(l.waiting, id)
			continue
		}
		if advance := check.decide(); advance != nil {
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

// completeUploads returns the first versions of the open uploads whose parts are all stored.
func completeUploads(run *pb.SiteRun) (firstVersions []uint64) {
	if rounds.IsComplete(run.NextSnapshot) {
		firstVersions = append(firstVersions, run.NextSnapshot.FirstVersion)
	}
	for _, s := range run.Sites {
		if rounds.IsComplete(s.Contribution) {
			firstVersions = append(firstVersions, s.Contribution.FirstVersion)
		}
	}
	return firstVersions
}

// hasUnusableUploads is like rounds.HasUnusableUploads, but scans the parts only if the result can have changed.
func (c *runCheck) hasUnusableUploads() bool {
	inputs := scanInputs{
		artifact:    c.run.Artifact,
		generation:  compat.ClusterGeneration(c.st.Cluster()),
		nextVersion: c.run.NextVersion,
		partLosses:  c.planner.SitePartLosses(),
		complete:    completeUploads(c.run),
	}
	if inputs.equal(c.open.scanned) {
		return false
	}
	if rounds.HasUnusableUploads(c.run, inputs.generation, c.st) {
		return true
	}
	c.open.scanned = inputs
	c.open.isSnapshotReachable = false
	maps.DeleteFunc(c.open.safeParts, func(first uint64, _ int32) bool { return !slices.Contains(inputs.complete, first) })
	return false
}

// decide returns the next command for the run, or nil if the run must wait.
func (c *runCheck) decide() *pb.AdvanceRun {
	if advance := c.decideAboutSnapshot(); advance != nil {
		return advance
	}
	if c.open.number != c.run.ClosedRound+1 {
		c.open.number = c.run.ClosedRound + 1
		c.open.deadline = 0
	}
	// seemsSafe can only overstate the announcements, so a round that must wait by its results must wait in fact.
	if c.membersOfClose(c.seemsSafe) == nil {
		return nil
	}
	announced := c.membersOfClose(c.isSafe)
	if announced == nil {
		return nil
	}
	return &pb.AdvanceRun{JobId: c.run.JobId, CloseRound: c.open.number, Announced: announced, NeedsSnapshot: !c.canFetchHistory(c.run)}
}

// membersOfClose returns the first versions of the announced contributions, or nil if the round must stay open. It
// starts the grace period at the first announcement.
func (c *runCheck) membersOfClose(isSafe func(rounds.Span) bool) (announced []uint64) {
	var others []*pb.Site
	for _, s := range c.run.Sites {
		if !rounds.IsComplete(s.Contribution) {
			others = append(others, s)
			continue
		}
		span := rounds.ContributionSpan(c.run, s.Contribution)
		isFirst := c.open.deadline == 0
		if !isSafe(span) || isFirst && !c.isSafe(span) {
			others = append(others, s)
			continue
		}
		announced = append(announced, span.First)
		if isFirst {
			c.open.deadline = c.now + c.gracePeriod(s)
			c.open.first = s
		}
	}
	if len(announced) == 0 || !rounds.CanClose(c.run) {
		return nil
	}
	hasTimeLeft := func(s *pb.Site) bool { return c.now < c.deadlineOf(s) && c.isSiteAwaited(s) }
	if slices.ContainsFunc(others, hasTimeLeft) || c.now < c.open.deadline && c.awaitsFirstJoin() {
		return nil
	}
	return announced
}

// deadlineOf returns when the open round stops waiting for a site. A returning site joins in the middle of a round,
// and gets that time back. Otherwise, a short grace period would keep even a fast site out of every round.
func (c *runCheck) deadlineOf(s *pb.Site) time.Duration {
	if s.MemberRound == c.run.ClosedRound {
		return c.open.deadline
	}
	first := c.open.first
	lateMS := min(s.JoinedMs, first.Contribution.CompletedMs) - first.JoinedMs
	return c.open.deadline + time.Duration(max(lateMS, 0))*time.Millisecond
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

func (c *runCheck) decideAboutSnapshot() *pb.AdvanceRun {
	run := c.run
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
	case c.seemsSafe(span) && c.isSafe(span):
		return &pb.AdvanceRun{JobId: run.JobId, KeepSnapshot: next.FirstVersion}
	case !c.isSnapshotReachable(span):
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

// seemsSafe is like isSafe, but starts at the first part that was unsafe in the last call. It can therefore return
// true although an earlier part has become unsafe. A result of false is exact.
func (c *runCheck) seemsSafe(span rounds.Span) bool {
	count := c.open.safeParts[span.First]
	for count < span.Count && c.planner.IsSitePartSafe(c.st.ArtifactVersion(c.run.Artifact, span.First+uint64(count))) {
		count++
	}
	c.open.safeParts[span.First] = count
	return count >= span.Count
}

// isSafe reports whether a round can rely on all parts of a complete upload.
func (c *runCheck) isSafe(span rounds.Span) bool {
	delete(c.open.safeParts, span.First)
	return c.seemsSafe(span)
}

func (c *runCheck) isSnapshotReachable(span rounds.Span) bool {
	if !c.open.isSnapshotReachable {
		c.open.isSnapshotReachable = c.allParts(c.run, span, c.isOnReadyNode)
	}
	return c.open.isSnapshotReachable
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

func (c *runCheck) isSiteAwaited(s *pb.Site) bool {
	isBeingCopied := rounds.IsComplete(s.Contribution) && c.areNodesReady(s.JobId, s.Epoch)
	return isBeingCopied || s.Awaited && c.isSiteRunning(s)
}

// isSiteRunning reports whether the attempt that has joined for a site still runs on reachable nodes.
func (c *runCheck) isSiteRunning(s *pb.Site) bool {
	return c.isAttemptRunning(s.GetJobId(), s.GetEpoch())
}

func (c *runCheck) isAttemptRunning(jobID string, epoch uint64) bool {
	return c.st.Attempt(jobID, epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE && c.areNodesReady(jobID, epoch)
}

func (c *runCheck) areNodesReady(jobID string, epoch uint64) bool {
	key := siteAttempt{jobID, epoch}
	if areReady, isKnown := c.readyAttempts[key]; isKnown {
		return areReady
	}
	areReady := true
	for t := range c.st.JobTasks(jobID, epoch) {
		if !c.isNodeReady(t.NodeId) {
			areReady = false
			break
		}
	}
	c.readyAttempts[key] = areReady
	return areReady
}

// awaitsFirstJoin reports whether the first round of a run lacks a site that is still starting.
func (c *runCheck) awaitsFirstJoin() bool {
	run := c.run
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
