//go:build !race

package simulation

import (
	"bytes"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file checks the rounds of the arrays that train across sites.

const (
	// maxRoundTime limits a round while all nodes are connected. It allows for a slow site and a stalled copy.
	maxRoundTime = 2 * time.Minute
	// settledNodeTime is the time after which the leader must use a node that has entered service.
	settledNodeTime = 20 * time.Second
)

type sitePromises struct {
	c     *cluster
	parts map[string]roundPart // by digest
	// mayDiverge is set once damaged memory or a restore can have given a site other weights.
	mayDiverge     bool
	outOfServiceAt map[string]time.Duration // by node ID
	disconnectedAt time.Duration            // the last time at which a known node had no session
}

func newSitePromises(c *cluster) *sitePromises {
	return &sitePromises{c: c, parts: map[string]roundPart{}, outOfServiceAt: map[string]time.Duration{}}
}

// partOf returns the data of a part to which a run refers.
func (p *sitePromises) partOf(run *pb.SiteRun, number uint64) roundPart {
	v := p.c.State().ArtifactVersion(run.Artifact, number)
	if v == nil {
		p.c.Failf("the rounds of %s refer to the missing part %d", run.JobId, number)
	}
	return p.parts[string(v.ManifestSha256)]
}

// recordNodes notes the nodes that are unavailable now. It runs at least once per second.
func (p *sitePromises) recordNodes() {
	for _, n := range p.c.nodes {
		record := p.c.State().Node(n.id)
		if record.GetState() != pb.NodeState_NODE_STATE_READY || record.Drain != nil || !p.c.IsConnected(n.id) {
			p.outOfServiceAt[n.id] = p.c.Now()
		}
		if record != nil && !p.c.IsConnected(n.id) {
			p.disconnectedAt = p.c.Now()
		}
	}
}

// isCalm reports whether a run and its history are younger than all faults.
func (p *sitePromises) isCalm(run *pb.SiteRun) bool {
	job := p.c.State().Job(run.JobId)
	return job.Spec.Resume == nil && job.SubmittedMs > p.c.Start.Add(faultsUntil+faultEffectTime).UnixMilli()
}

func (p *sitePromises) checkEntry(before *state.State) {
	c := p.c
	st := c.State()
	for old := range before.SiteRuns() {
		if (st.SiteRun(old.JobId) == nil) != (st.Job(old.JobId) == nil) {
			c.Failf("job %s and its rounds were not deleted together", old.JobId)
		}
		if st.Job(old.JobId) == nil {
			c.Logf("rounds-deleted %s", old.JobId)
			p.checkNoPartIsLeft()
		}
	}
	for run := range st.ChangedSiteRuns(before) {
		p.checkRecord(run)
		old := before.SiteRun(run.JobId)
		if source := before.SiteRun(st.Job(run.JobId).Spec.Resume.GetJob()); old == nil && source != nil {
			p.checkHistoryIsKept(before, source, run)
		}
		if old == nil {
			continue
		}
		p.checkHistoryIsKept(before, old, run)
		if run.ClosedRound > old.ClosedRound {
			p.checkClose(before, old, run)
		}
	}
}

// checkRecord requires contiguous rounds, all parts of the complete uploads, and no parts beyond the uploads.
func (p *sitePromises) checkRecord(run *pb.SiteRun) {
	c := p.c
	var last uint64
	var complete []rounds.Span
	var partial int32
	add := func(u *pb.SiteUpload, span func(*pb.SiteRun, *pb.SiteUpload) rounds.Span) {
		switch {
		case u == nil:
		case u.MissingParts == 0:
			complete = append(complete, span(run, u))
		default:
			partial += span(run, u).Count - u.MissingParts
		}
	}
	if len(run.Snapshots) > 0 {
		last = run.Snapshots[0].Round
	}
	for _, round := range run.Rounds {
		last++
		if round.Number != last {
			c.Failf("job %s has round %d in place of round %d", run.JobId, round.Number, last)
		}
	}
	if last != run.ClosedRound {
		c.Failf("job %s has closed round %d, but its history ends with round %d", run.JobId, run.ClosedRound, last)
	}
	complete = rounds.ClosedSpans(run)
	add(run.NextSnapshot, rounds.SnapshotSpan)
	for _, s := range run.Sites {
		add(s.Contribution, rounds.ContributionSpan)
	}
	want := int(partial)
	for _, span := range complete {
		want += int(span.Count)
		for number := range span.Versions() {
			p.partOf(run, number)
		}
	}
	if got := len(slices.Collect(c.State().ArtifactVersions(run.Artifact))); got != want {
		c.Failf("job %s stores %d parts, but its uploads have %d", run.JobId, got, want)
	}
	isSnapshotOverdue := p.isCalm(run) && run.ClosedRound > rounds.NewestSnapshot(run).GetRound()+2*rounds.SnapshotInterval
	if len(run.Snapshots) > 2 || len(run.Rounds) > rounds.MaxStoredRounds || isSnapshotOverdue {
		c.Failf("job %s keeps %d snapshots and %d rounds", run.JobId, len(run.Snapshots), len(run.Rounds))
	}
}

// checkHistoryIsKept compares a run with its previous record, or with the run that it continues. Only a
// snapshot may replace a closed round.
func (p *sitePromises) checkHistoryIsKept(before *state.State, old, run *pb.SiteRun) {
	c := p.c
	if run.ClosedRound < old.ClosedRound || rounds.NewestSnapshot(run).GetRound() < rounds.NewestSnapshot(old).GetRound() {
		c.Failf("job %s has lost a round or a snapshot of %s", run.JobId, old.JobId)
	}
	if old.JobId != run.JobId {
		c.Logf("rounds-continued %s after round %d", run.JobId, run.ClosedRound)
	} else if len(run.Rounds) < len(old.Rounds) {
		c.Logf("rounds-dropped %s up to round %d", run.JobId, run.Snapshots[0].Round)
	}
	for _, round := range old.Rounds {
		oldest := run.Snapshots[0].Round
		if round.Number <= oldest {
			continue
		}
		if kept := run.Rounds[round.Number-oldest-1]; kept != round && !proto.Equal(kept, round) {
			c.Failf("round %d of job %s has changed from %v to %v", round.Number, run.JobId, round, kept)
		}
	}
	for _, span := range rounds.ClosedSpans(run) {
		for number := range span.Versions() {
			was := before.ArtifactVersion(old.Artifact, number)
			if was != nil && !bytes.Equal(was.ManifestSha256, c.State().ArtifactVersion(run.Artifact, number).ManifestSha256) {
				c.Failf("part %d of job %s has changed", number, run.JobId)
			}
		}
	}
}

// checkClose compares the members of a new round with what the sites have really stored.
func (p *sitePromises) checkClose(before *state.State, old, run *pb.SiteRun) {
	c := p.c
	closed := rounds.LastClosed(run)
	c.Logf("round-closed %s %d with %d members", run.JobId, closed.Number, len(closed.Contributions))
	c.closedRounds++
	if len(closed.Contributions) == 0 {
		return
	}
	want := closed.Contributions[0].WeightsSha256
	if snapshot := rounds.NewestSnapshot(old); snapshot.Round == old.ClosedRound || !p.mayDiverge {
		want = p.partOf(old, snapshot.FirstVersion).weights
		for _, round := range old.Rounds[snapshot.Round-old.Snapshots[0].Round:] {
			want = applyRound(before, old, round, want)
		}
	}
	for _, u := range closed.Contributions {
		session := p.partOf(run, u.FirstVersion).label.producer
		for number := range rounds.ContributionSpan(run, u).Versions() {
			part := p.partOf(run, number)
			if part.notFinite || !bytes.Equal(part.weights, want) || part.round != closed.Number || part.label.producer != session {
				c.Failf("round %d of job %s includes the invalid part %d of site %d", closed.Number, run.JobId, number, u.Site)
			}
			if p.isCalm(run) {
				p.checkCopyOutsideSite(run, c.State().ArtifactVersion(run.Artifact, number))
			}
		}
	}
}

// checkCopyOutsideSite fails if only the site stores a member's part, although another node could store it.
func (p *sitePromises) checkCopyOutsideSite(run *pb.SiteRun, v *pb.ArtifactVersion) {
	c := p.c
	p.recordNodes()
	origin := c.nodeByID(v.SitePart.NodeId)
	usesRacks := c.State().Job(run.JobId).Spec.Placement.GetWithin() == rackLabel
	isOutside := func(n *node) bool { return n != origin && (!usesRacks || n.rack != origin.rack) }
	hasCopy := func(n *node) bool { return isOutside(n) && n.store.hasRef(v.ManifestSha256) }
	isAvailable := func(n *node) bool {
		return isOutside(n) && n.poolHost == "" && c.Now() > max(p.outOfServiceAt[n.id], n.disconnectedAt)+settledNodeTime
	}
	if !slices.ContainsFunc(c.nodes, hasCopy) && slices.ContainsFunc(c.nodes, isAvailable) {
		c.Failf("job %s has closed a round, but part %d has no copy outside its site", run.JobId, v.Version)
	}
}

// checkProgress is called in each tick in which a site can work.
func (p *sitePromises) checkProgress(s *site) {
	c := p.c
	if c.Now() > max(s.progressedAt, min(p.disconnectedAt, usersUntil))+maxRoundTime {
		c.Failf("%s makes no progress while it is %s: %v", s.session(), s.phase, c.State().SiteRun(s.ownerID))
	}
}

// giveUp stops an array whose sites report that the shared weights are lost. Only a fault may cause that.
func (p *sitePromises) giveUp(run *pb.SiteRun, lost *pb.ArtifactVersion) {
	c := p.c
	if !c.promises.lost[string(lost.ManifestSha256)] && !c.promises.exposed[string(lost.ManifestSha256)] {
		c.Failf("job %s has lost part %d of its rounds without a fault", run.JobId, lost.Version)
	}
	if !c.State().Job(run.JobId).StopRequested {
		c.Logf("rounds-lost %s", run.JobId)
		c.commitText(`stop_job {job_id: %q, reason: "the shared weights are lost"}`, run.JobId)
	}
}

// checkNoPartIsLeft fails if the state has a part or an artifact of a run that does not exist.
func (p *sitePromises) checkNoPartIsLeft() {
	st := p.c.State()
	owned := map[string]bool{}
	for run := range st.SiteRuns() {
		owned[run.Artifact] = true
	}
	for v := range st.ArtifactVersions("") {
		if v.SitePart != nil && !owned[v.Artifact] {
			p.c.Failf("part %d of %s has outlived its job", v.Version, v.Source)
		}
	}
	for artifact := range st.Artifacts() {
		if isNameOf(stored.Rounds, artifact.Name) && !owned[artifact.Name] {
			p.c.Failf("the artifact %s has outlived its job", artifact.Name)
		}
	}
}

// checkRest requires two copies of each part of a closed round, and no copies of deleted parts.
func (p *sitePromises) checkRest() {
	c := p.c
	st := c.State()
	p.checkNoPartIsLeft()
	for run := range st.SiteRuns() {
		p.checkRecord(run)
		for _, span := range rounds.ClosedSpans(run) {
			for number := range span.Versions() {
				v := st.ArtifactVersion(run.Artifact, number)
				isExcused := len(v.NodeIds) == 0 && (c.promises.lost[string(v.ManifestSha256)] || c.promises.exposed[string(v.ManifestSha256)])
				if got := c.countCopies(v.ManifestSha256); got < state.DefaultReplicaCount && !isExcused {
					c.Failf("part %d of job %s has %d copies at rest", number, run.JobId, got)
				}
			}
		}
	}
	for _, n := range c.nodes {
		for _, key := range slices.SortedFunc(maps.Keys(n.store.refs), refKey.compare) {
			if !n.destroyed && isNameOf(stored.Rounds, key.artifact) && st.ArtifactVersion(key.artifact, key.epoch) == nil {
				c.Failf("%s still stores the deleted part %d of %s", n.id, key.epoch, key.artifact)
			}
		}
	}
}
