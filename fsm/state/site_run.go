package state

import (
	"iter"
	"slices"

	"llmos/fsm/btree"
	"llmos/fsm/rounds"
	pb "llmos/proto/llmos/v1"
)

// SiteRun returns the rounds that a job or an array owns, or nil.
func (s *State) SiteRun(jobID string) *pb.SiteRun { return lookupRecord(s.siteRuns, []byte(jobID)) }

// SiteRun is like State.SiteRun.
func (t *Txn) SiteRun(jobID string) *pb.SiteRun { return t.siteRuns.record([]byte(jobID)) }

// SiteRuns iterates over all runs.
func (s *State) SiteRuns() iter.Seq[*pb.SiteRun] { return s.siteRuns.recordsWithPrefix(nil) }

// ChangedSiteRuns iterates over the runs that old lacks or has in another form.
func (s *State) ChangedSiteRuns(old *State) iter.Seq[*pb.SiteRun] {
	return func(yield func(*pb.SiteRun) bool) {
		for change := range btree.Diff(old.siteRuns.Tree, s.siteRuns.Tree) {
			if change.New != nil && !yield(change.New.rec) {
				return
			}
		}
	}
}

// SiteOf returns the job that owns the run in which j can take part, and the index of j's site.
func SiteOf(r interface{ Job(id string) *pb.Job }, j *pb.Job) (owner *pb.Job, site int32) {
	if parent := r.Job(j.GetParent()); parent.GetSpec().GetArray() != nil {
		return parent, j.ArrayIndex
	}
	return j, 0
}

// SiteRunOf returns the run in which j can take part, or nil.
func (s *State) SiteRunOf(j *pb.Job) *pb.SiteRun {
	owner, _ := SiteOf(s, j)
	return s.SiteRun(owner.GetId())
}

// CanReplaceLostPart reports whether a site that cannot read a part should wait for a snapshot. That is the
// case if a snapshot exists or is under way, or if another site has the shared weights or can compute them.
func (s *State) CanReplaceLostPart(run *pb.SiteRun, reader int32, lost uint64) bool {
	isNeeded := slices.ContainsFunc(rounds.HistorySpans(run), func(span rounds.Span) bool { return span.Contains(lost) })
	if !isNeeded || run.NextSnapshot != nil {
		return true
	}
	last := rounds.LastClosed(run)
	isLastRoundLost := slices.ContainsFunc(last.GetContributions(), func(u *pb.SiteUpload) bool { return rounds.IsLost(run, u, s) })
	return slices.ContainsFunc(run.Sites, func(site *pb.Site) bool {
		isLive := s.Attempt(site.JobId, site.Epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE
		if site.Index == reader || !isLive || !site.Awaited || site.Session == "" {
			return false
		}
		hasJoined := site.Contribution != nil || site.JoinedMs > last.GetClosedMs()
		return hasJoined || site.MemberRound == run.ClosedRound && !isLastRoundLost
	})
}

// PutSiteRun creates or updates a run, and deletes the parts to which the run no longer refers.
func (t *Txn) PutSiteRun(run *pb.SiteRun) {
	old := t.SiteRun(run.JobId)
	t.siteRuns.putRecord([]byte(run.JobId), run)
	t.deleteRoundParts(run.Artifact, rounds.DroppedSpans(old, run))
}

// deleteSiteRun deletes the run of a job with its parts. It ignores a job without a run.
func (t *Txn) deleteSiteRun(jobID string) {
	if run := t.SiteRun(jobID); run != nil {
		t.siteRuns.removeRecord([]byte(jobID))
		t.deleteRoundParts(run.Artifact, rounds.AllSpans(run))
	}
}

func (t *Txn) deleteRoundParts(name string, spans []rounds.Span) {
	for _, span := range spans {
		for number := range span.Versions() {
			if v := t.ArtifactVersion(name, number); v != nil {
				t.DeleteArtifactVersion(v)
			}
		}
	}
	artifact := t.Artifact(name)
	if artifact == nil || t.ArtifactVersion(name, artifact.Newest) != nil {
		return
	}
	left := t.ArtifactVersions(name)
	if len(left) == 0 {
		t.DeleteArtifact(name)
		return
	}
	artifact = CopyArtifact(artifact)
	artifact.Newest = left[len(left)-1].Version
	t.PutArtifact(artifact)
}

func checkSiteRuns(c *invariantChecker) {
	for run := range c.s.SiteRuns() {
		if c.s.Job(run.JobId) == nil {
			c.fail("the rounds of job %s have outlived the job", run.JobId)
		}
		checkClosedRounds(c, run)
		spans := rounds.AllSpans(run)
		for v := range c.s.ArtifactVersions(run.Artifact) {
			if !slices.ContainsFunc(spans, func(s rounds.Span) bool { return s.Contains(v.Version) }) {
				c.fail("part %d of job %s belongs to no upload", v.Version, run.JobId)
			}
		}
	}
}

func checkClosedRounds(c *invariantChecker, run *pb.SiteRun) {
	var last uint64
	if len(run.Snapshots) > 0 {
		last = run.Snapshots[0].Round
	}
	for _, r := range run.Rounds {
		if r.Number != last+1 {
			c.fail("round %d of job %s follows round %d", r.Number, run.JobId, last)
		}
		last = r.Number
	}
	if last != run.ClosedRound || run.ClosedRound > 0 && len(run.Snapshots) == 0 {
		c.fail("job %s has closed round %d, but its snapshots and rounds lead to round %d", run.JobId, run.ClosedRound, last)
	}
	for _, span := range rounds.ClosedSpans(run) {
		for number := range span.Versions() {
			if c.s.ArtifactVersion(run.Artifact, number) == nil {
				c.fail("job %s is missing part %d of its rounds", run.JobId, number)
			}
		}
	}
}
