//go:build !race

package simulation

import (
	"fmt"
	"slices"
	"strconv"

	"llmos/fsm/rounds"
	pb "llmos/proto/llmos/v1"
)

// This file submits arrays that train across sites.

// sitesLabel marks such an array. The value is the number of the last round.
const sitesLabel = "sites"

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

// canContinueRounds reports whether an array has a closed round, and an index that has not succeeded.
func (c *cluster) canContinueRounds(array *pb.Job) bool {
	st := c.State()
	indices := slices.Collect(st.Children(array.Id))
	isOpen := func(j *pb.Job) bool { return j.State != pb.JobState_JOB_STATE_SUCCEEDED }
	return st.SiteRun(array.Id).GetClosedRound() > 0 && len(indices) == int(array.Copies) && slices.ContainsFunc(indices, isOpen)
}
