//go:build !race

package simulation

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file submits arrays that train across sites, and damages their parts.

// sitesLabel marks such an array. The value is the number of the last round.
const sitesLabel = "sites"

// slowSiteLabel marks an array whose site 1 is always too slow.
const slowSiteLabel = "slow-site"

func isSiteJob(j *pb.Job) bool { return j.GetSpec().GetLabels()[sitesLabel] != "" }

func isSiteArray(j *pb.Job) bool { return isSiteJob(j) && j.Parent == "" }

func lastRoundOf(j *pb.Job) uint64 {
	last, _ := strconv.ParseUint(j.Spec.Labels[sitesLabel], 10, 64)
	return last
}

// submitSites submits an array if no other is open. A long run drops its first snapshot.
func (u *users) submitSites() {
	w := u.c.World
	if len(u.unfinishedJobs(isSiteArray)) > 0 || u.hasBacklog() {
		return
	}
	fields := fmt.Sprintf("labels: {%s: %q}, array: %d, count: %d, priority: %s, min_run: 1s, resources: {gpus: 1}%s",
		sitesLabel, fmt.Sprint(Pick(w, 3, 2*rounds.SnapshotInterval+3)), Pick(w, 1, 2, 2, 3), Pick(w, 1, 2), Pick(w, "low", "normal"),
		Pick(w, "", ", within: rack"))
	u.submit("ada", sitesLabel, fields)
}

// checkSlowSiteStopsDelayingOthers runs an array that has more retries than its slow site may use for rounds.
func (c *cluster) checkSlowSiteStopsDelayingOthers() {
	fields := fmt.Sprintf(`labels: {%s: "90", %s: "yes"}, array: 2, resources: {cpu: 100m}`, sitesLabel, slowSiteLabel)
	id := c.users.submit("ada", sitesLabel, fields)
	slow := func() *pb.Site { return rounds.FindSite(c.State().SiteRun(id), 1) }
	for end := c.Now() + time.Hour; c.State().SiteRun(id).GetClosedRound() < 90; c.tick() {
		if c.Now() > end {
			c.Failf("job %s does not reach its last round\n%s", id, c.DescribeJobs())
		}
	}
	if s := slow(); s.GetMissedRounds() != maxMissedRounds {
		c.Failf("the slow site is %v, want %d missed rounds", s, maxMissedRounds)
	}
	if job := c.State().Job(state.ChildJobID(id, 1)); job.GetState() != pb.JobState_JOB_STATE_FAILED {
		c.Failf("the slow site's job is %s, want it failed without further retries", job.GetState())
	}
	c.commitText(`stop_job {job_id: %q}`, id)
}

// canContinueRounds reports whether an array has a closed round, and an index that has not succeeded.
func (c *cluster) canContinueRounds(array *pb.Job) bool {
	st := c.State()
	indices := slices.Collect(st.Children(array.Id))
	isOpen := func(j *pb.Job) bool { return j.State != pb.JobState_JOB_STATE_SUCCEEDED }
	return st.SiteRun(array.Id).GetClosedRound() > 0 && len(indices) == int(array.Copies) && slices.ContainsFunc(indices, isOpen)
}

func (c *cluster) siteEventKinds() []EventKind {
	return []EventKind{{Name: "damage-part", Every: 40 * time.Second, Until: faultsUntil, Do: c.damagePart}}
}

// damagePart damages the newest part on the node of a site. That part often has no other copy yet.
func (c *cluster) damagePart() {
	var nodes []*node
	for _, n := range c.nodes {
		if n.agent != nil && slices.ContainsFunc(n.tasks, func(t *task) bool { return t.isInSite }) {
			nodes = append(nodes, n)
		}
	}
	if len(nodes) == 0 {
		return
	}
	n := Pick(c.World, nodes...)
	isOther := func(key refKey) bool { return !isNameOf(stored.Rounds, key.artifact) }
	keys := slices.DeleteFunc(slices.SortedFunc(maps.Keys(n.store.refs), refKey.compare), isOther)
	if len(keys) == 0 {
		return
	}
	n.discardPart(keys[len(keys)-1])
}

// discardPart deletes a part and reports the loss, as an agent does after a failed checksum.
func (n *node) discardPart(key refKey) {
	c := n.c
	part := n.store.refs[key].checkpoint
	c.Logf("damage-part %s %d", n.id, key.epoch)
	c.promises.exposed[string(part.ManifestSha256)] = true
	delete(n.store.refs, key)
	n.agent.Outbox.PutCheckpointReport(&pb.CheckpointReport{Checkpoint: part, Lost: true})
}

// checkLoneSiteRepeatsLostRounds takes two contributions from a run in which no other site can close the
// round. The first loses its only copy, and a restore undoes the second.
func (c *cluster) checkLoneSiteRepeatsLostRounds() {
	id := c.users.submit("ada", sitesLabel, fmt.Sprintf(`labels: {%s: "5"}, array: 1, resources: {cpu: 100m}`, sitesLabel))
	runUntil := func(event string, hasHappened func() bool) {
		for end := c.Now() + recoveryTimeout; !hasHappened(); c.tick() {
			if c.Now() > end {
				c.Failf("job %s waits for %s\n%s", id, event, c.DescribeJobs())
			}
		}
	}
	contribution := func() *pb.SiteUpload { return rounds.FindSite(c.State().SiteRun(id), 0).GetContribution() }
	isStored := func() bool { return rounds.IsComplete(contribution()) && contribution().Round > 1 }

	runUntil("a contribution", isStored)
	key := refKey{artifact: c.State().SiteRun(id).Artifact, epoch: contribution().FirstVersion}
	origin := c.nodeByID(c.State().ArtifactVersion(key.artifact, key.epoch).SitePart.NodeId)
	origin.discardPart(key)

	runUntil("round 4", func() bool { return contribution().GetRound() == 4 })
	c.faults.backups = []backup{{c.State(), c.bill.clone()}}
	runUntil("a contribution", isStored)
	restoreBackup(c, nil)

	runUntil("its last round", func() bool { return c.State().SiteRun(id).GetClosedRound() == 5 })
}
