//go:build !race

package simulation

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"llmos/agent/reconcile"
	"llmos/fsm/rounds"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file models the program of a site. The model follows _site_exchange.py in the Python SDK.

// A site fails after these numbers of missed rounds in a row.
const (
	missedRoundsBeforeRestart = 3
	maxMissedRounds           = rounds.MaxMissedRounds
)

type sitePhase string

const (
	catchingUp    sitePhase = "catching up"
	joining       sitePhase = "joining"
	training      sitePhase = "training"
	awaitingClose sitePhase = "waiting for the close"
)

// site models all ranks of one attempt. The task with rank 0 runs the model.
type site struct {
	c         *cluster
	ranks     []*task // an entry is nil until that rank has started
	index     int32
	ownerID   string
	lastRound uint64
	graceMS   int64
	isSlow    bool // the site misses every round in which another site takes part

	phase        sitePhase
	progressedAt time.Duration // when the site last joined a new round or could not work
	seen         *pb.SiteRun   // the record on which the next join is based
	contribution *pb.SiteUpload
	trainedAt    time.Duration
	uploads      []roundPart // the parts that the ranks are storing
	storedParts  int64
	missLimit    int32

	weights         []byte
	applied         uint64 // the round whose result the weights are
	hasWeights      bool   // false if applied is unknown
	prefersSnapshot bool
}

// roundPart is what a rank has put into a part.
type roundPart struct {
	label     content
	rank      int
	version   uint64
	round     uint64
	weights   []byte
	notFinite bool
}

func newSite(t *task) *site {
	c := t.n.c
	job := t.job()
	s := &site{c: c, index: job.ArrayIndex, ownerID: job.Parent, lastRound: lastRoundOf(job), phase: catchingUp, progressedAt: c.Now()}
	s.ranks = make([]*task, t.Assignment.Attempt.WorldSize)
	s.ranks[0] = t
	s.graceMS = Pick(c.World, 0, 0, 2*time.Second).Milliseconds()
	if job.Spec.Labels[slowSiteLabel] != "" {
		s.graceMS = (2 * time.Second).Milliseconds()
		s.isSlow = s.index == 1
	}
	s.missLimit = missedRoundsBeforeRestart
	if s.missedRounds(c.State().SiteRun(s.ownerID)) >= missedRoundsBeforeRestart {
		s.missLimit = maxMissedRounds
	}
	s.weights = content{producer: Pick(c.World, "seeded", t.id())}.digest()
	return s
}

func (s *site) session() string { return s.ranks[0].id() }

func (s *site) missedRounds(run *pb.SiteRun) int32 {
	return rounds.FindSite(run, s.index).GetMissedRounds()
}

// tick takes at most one step of the protocol.
func (s *site) tick() {
	c := s.c
	if !s.areRanksRunning() || !c.IsConnected(s.ranks[0].n.id) {
		s.progressedAt = c.Now()
		return
	}
	c.sites.checkProgress(s)
	if c.OneIn(4) {
		return
	}
	record := c.State().Task(s.ranks[0].id())
	run := c.State().SiteRun(s.ownerID)
	switch {
	case record == nil || state.IsTaskTerminal(record.State) || s.ranks[0].job().Epoch != record.Epoch:
		s.fail("the attempt has ended")
	case s.missedRounds(run) >= s.missLimit:
		c.Logf("site-missed-%d-rounds %s", s.missedRounds(run), s.session())
		s.fail("the site was left out too often")
	case len(s.uploads) > 0:
		s.storePart()
	case s.phase == catchingUp:
		s.prepareJoin(run)
	case s.phase == joining:
		s.joinOpenRound()
	case s.phase == training:
		s.train()
	default:
		s.awaitClose(run)
	}
}

func (s *site) areRanksRunning() bool {
	first := s.ranks[0].Assignment.Task
	for rank := range s.ranks {
		if s.ranks[rank] == nil {
			s.ranks[rank] = s.c.findStartedTask(state.TaskID(first.JobId, first.Epoch, int32(rank)))
		}
		if t := s.ranks[rank]; t == nil || t.Phase != reconcile.Running || t.n.destroyed {
			return false
		}
	}
	return true
}

func (c *cluster) findStartedTask(id string) *task {
	for _, n := range c.nodes {
		if i, found := n.findTask(id); found {
			return n.tasks[i]
		}
	}
	return nil
}

// followFirstRank ends a further rank of a site after rank 0 has ended, as a failed collective operation does.
func (t *task) followFirstRank() {
	c := t.n.c
	if !c.HappensAboutEvery(30 * time.Second) {
		return
	}
	first := c.findStartedTask(state.TaskID(t.Assignment.Task.JobId, t.Assignment.Task.Epoch, 0))
	if first != nil && first.Phase == reconcile.Ended {
		t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 1})
	}
}

func (s *site) fail(reason string) {
	s.c.Logf("site-failed %s: %s", s.session(), reason)
	s.ranks[0].end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 1})
}

// change sends the request of a rank. It returns nil if the rank must send the request again.
func (s *site) change(t *task, change *pb.SiteChange) *pb.Result {
	c := s.c
	result := c.Commit(&pb.Command{Op: &pb.Command_ChangeSite{ChangeSite: &pb.ChangeSite{TaskId: t.id(), Change: change}}})
	if c.Now() < faultsUntil && c.OneIn(40) {
		return nil
	}
	return result
}

// prepareJoin brings the weights up to date.
func (s *site) prepareJoin(run *pb.SiteRun) {
	c := s.c
	if rounds.NewestSnapshot(run) == nil {
		s.hasWeights = false
		if next := run.GetNextSnapshot(); next != nil && next.Site != s.index {
			return
		}
	} else if !s.catchUp(run) {
		return
	}
	if s.hasWeights && c.OneIn(25) && c.Enabled("site-other-weights") {
		c.Logf("site-damaged %s", s.session())
		c.sites.mayDiverge = true
		s.weights = content{producer: s.session(), step: int64(c.Now())}.digest()
	}
	s.seen = run
	s.phase = joining
}

// catchUp applies the closed rounds, after a snapshot if necessary. It returns false if a part is unavailable.
func (s *site) catchUp(run *pb.SiteRun) bool {
	if s.needsSnapshot(run) {
		snapshot := rounds.NewestSnapshot(run)
		s.hasWeights = false
		if !bytes.Equal(s.weights, snapshot.WeightsSha256) {
			if !s.read(run, snapshot) {
				return false
			}
			s.c.Logf("site-read-snapshot %s of round %d", s.session(), snapshot.Round)
			s.weights = s.c.sites.partOf(run, snapshot.FirstVersion).weights
		}
		s.applied = snapshot.Round
		s.hasWeights = true
	}
	for _, round := range run.Rounds {
		if round.Number <= s.applied {
			continue
		}
		if !all(round.Contributions, func(u *pb.SiteUpload) bool { return s.read(run, u) }) {
			s.prefersSnapshot = true
			return false
		}
		s.weights = applyRound(s.c.State(), run, round, s.weights)
		s.applied = round.Number
	}
	s.prefersSnapshot = false
	return true
}

func (s *site) needsSnapshot(run *pb.SiteRun) bool {
	if !s.hasWeights || s.applied < run.Snapshots[0].Round || s.applied > run.ClosedRound {
		return true
	}
	newest := rounds.NewestSnapshot(run).Round
	const roundsPerSnapshot = 2 // the download of a snapshot costs as much as this many rounds
	return newest > s.applied && (s.prefersSnapshot || newest > s.applied+roundsPerSnapshot)
}

// applyRound returns the weights after a round. The result depends on the data of every part.
func applyRound(st *state.State, run *pb.SiteRun, round *pb.ClosedRound, weights []byte) []byte {
	for _, u := range round.Contributions {
		for number := range rounds.ContributionSpan(run, u).Versions() {
			sum := sha256.Sum256(slices.Concat(weights, st.ArtifactVersion(run.Artifact, number).GetManifestSha256()))
			weights = sum[:]
		}
	}
	return weights
}

// read reports whether each rank can fetch its part of an upload. A reader keeps no copy.
func (s *site) read(run *pb.SiteRun, u *pb.SiteUpload) bool {
	c := s.c
	for rank, t := range s.ranks {
		v := c.State().ArtifactVersion(run.Artifact, u.FirstVersion+uint64(rank))
		if len(v.NodeIds) == 0 && !c.State().CanReplaceLostPart(run, s.index, v.Version) {
			c.sites.giveUp(run, v)
			return false
		}
		canSend := func(id string) bool {
			return c.nodeByID(id).isReachable() && c.nodeByID(id).store.has(v.ManifestSha256)
		}
		if !c.IsConnected(t.n.id) || !slices.ContainsFunc(v.NodeIds, canSend) {
			return false
		}
	}
	return true
}

// join joins the round that seen shows as open, and starts to store a snapshot if the site must do so. It
// returns the new record, or nil if the request has failed.
func (s *site) join(seen *pb.SiteRun) *pb.SiteRun {
	settings := &pb.SiteSettings{Parts: int32(len(s.ranks)), StepsPerRound: 30, OuterRate: 1, LayoutSha256: anyDigest}
	request := &pb.JoinRound{Session: s.session(), Round: seen.GetClosedRound() + 1, Settings: settings}
	request.WeightsSha256 = s.weights
	request.GraceMs = s.graceMS
	result := s.change(s.ranks[0], &pb.SiteChange{Change: &pb.SiteChange_Join{Join: request}})
	if result == nil {
		return nil
	}
	if result.Fault != nil {
		s.handleFault(result.Fault)
		return nil
	}
	run := s.c.State().SiteRun(s.ownerID)
	next := run.NextSnapshot
	if next != nil && next.Site == s.index && bytes.Equal(next.WeightsSha256, s.weights) && !rounds.IsComplete(next) {
		for number := range rounds.SnapshotSpan(run, next).Versions() {
			// Equal weights give equal data.
			label := content{producer: fmt.Sprintf("snapshot-%x", s.weights[:8]), step: int64(number - next.FirstVersion)}
			s.uploads = append(s.uploads, roundPart{label: label, rank: int(label.step) % len(s.ranks), version: number, weights: s.weights})
		}
	}
	return run
}

func (s *site) handleFault(f *pb.Fault) {
	if f.Kind != pb.ErrorKind_ERROR_KIND_STALE_EPOCH {
		s.c.Failf("the servers rejected a valid request of %s: %s", s.session(), f.Message)
	}
	s.fail(f.Message)
}

func (s *site) joinOpenRound() {
	c := s.c
	run := s.join(s.seen)
	if run == nil {
		return
	}
	if !s.canTrain(run) {
		s.phase = catchingUp
		return
	}
	joined := rounds.FindSite(run, s.index).Contribution
	if joined.Round != s.contribution.GetRound() {
		s.progressedAt = c.Now()
	}
	s.contribution = joined
	s.applied = run.ClosedRound
	s.hasWeights = true
	s.phase = training
	s.trainedAt = c.Now()
	if s.isSlow {
		s.trainedAt += 10 * time.Second
	} else if c.OneIn(10) && c.Enabled("site-slow") {
		s.trainedAt += Pick(c.World, 5*time.Second, 40*time.Second)
	}
}

func (s *site) hasJoined(run *pb.SiteRun) bool {
	own := rounds.FindSite(run, s.index)
	return own.GetContribution() != nil && own.Session == s.session()
}

// canTrain reports whether the weights are those of the round that the site has joined.
func (s *site) canTrain(joined *pb.SiteRun) bool {
	if !s.hasJoined(joined) || joined.ClosedRound != s.seen.GetClosedRound() {
		return false
	}
	if rounds.NewestSnapshot(s.seen) != nil {
		return true
	}
	first := joined.NextSnapshot
	if len(joined.Snapshots) > 0 {
		first = joined.Snapshots[0]
	}
	return bytes.Equal(first.GetWeightsSha256(), s.weights)
}

// train starts to store the site's contribution. After the last round, the program exits instead.
func (s *site) train() {
	c := s.c
	if s.applied >= s.lastRound {
		for _, t := range s.ranks {
			t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_SUCCEEDED})
		}
		return
	}
	if c.Now() < s.trainedAt {
		return
	}
	for rank := range s.ranks {
		s.storedParts++
		part := roundPart{label: content{producer: s.session(), step: s.storedParts}, rank: rank, round: s.contribution.Round}
		part.version = s.contribution.FirstVersion + uint64(rank)
		part.weights = s.weights
		part.notFinite = c.OneIn(15) && c.Enabled("site-not-finite")
		s.uploads = append(s.uploads, part)
	}
	s.phase = awaitingClose
}

// storePart lets one rank store a part on its node, as Manager.StoreRoundPart does.
func (s *site) storePart() {
	c := s.c
	at := c.Rand.IntN(len(s.uploads))
	part := s.uploads[at]
	t := s.ranks[part.rank]
	if !c.IsConnected(t.n.id) {
		return
	}
	digest := t.n.store.addUnreported(part.label)
	c.sites.parts[string(digest)] = part
	add := &pb.AddRoundPart{Session: s.session(), Version: part.version, ManifestSha256: digest, SizeBytes: 1, NotFinite: part.notFinite}
	result := s.change(t, &pb.SiteChange{Change: &pb.SiteChange_AddPart{AddPart: add}})
	if result == nil {
		return
	}
	s.uploads = slices.Delete(s.uploads, at, at+1)
	delete(t.n.store.unreported, string(digest))
	switch {
	case result.Fault.GetKind() == pb.ErrorKind_ERROR_KIND_OUTDATED:
	case result.Fault != nil:
		s.handleFault(result.Fault)
	default:
		artifact := c.State().SiteRun(s.ownerID).Artifact
		t.n.store.addAndReport(&pb.Checkpoint{Artifact: artifact, Epoch: part.version, ManifestSha256: digest, SizeBytes: 1, Files: 1})
	}
}

func (s *site) awaitClose(run *pb.SiteRun) {
	number := s.contribution.Round
	if rounds.NewestSnapshot(run) == nil && run.GetNextSnapshot() == nil { // the site that was to store the initial weights is gone
		s.join(run)
		return
	}
	if run.ClosedRound+1 == number && s.hasJoined(run) {
		return
	}
	s.phase = catchingUp
	own := rounds.FindSite(run, s.index)
	if own.GetMemberRound() == number {
		s.missLimit = missedRoundsBeforeRestart
		return
	}
	reason := pb.LeftOutReason_LEFT_OUT_REASON_LATE
	if own.GetLeftOutRound() == number {
		reason = own.LeftOutReason
	}
	s.c.Logf("%s %s in round %d", reason, s.session(), number)
	s.hasWeights = s.hasWeights && reason != pb.LeftOutReason_LEFT_OUT_REASON_OTHER_WEIGHTS
}
