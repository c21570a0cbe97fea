package jobreport

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/server/replication"
)

// This file explains the rounds of a job that trains across sites.

const (
	// leftOutNoticeRounds is the number of rounds after which a member's earlier absence is no longer shown.
	leftOutNoticeRounds = 10
	maxSiteRangesShown  = 8
)

// siteStatus is what a site does in the open round.
type siteStatus string

const (
	siteUnreachable siteStatus = "unreachable"
	siteCatchingUp  siteStatus = "catching up"
	sitePending     siteStatus = "pending"
	siteStarting    siteStatus = "starting"
	siteStopping    siteStatus = "stopping"
	siteCopying     siteStatus = "copying its contribution"
	siteApplying    siteStatus = "applying the last round"
	siteTraining    siteStatus = "training"
	siteAnnounced   siteStatus = "announced"
	siteFinished    siteStatus = "finished"
	siteFailed      siteStatus = "failed"
	siteCancelled   siteStatus = "cancelled"
)

// siteReport is one site of a run. A site that has never joined has a record with only an index and a job.
type siteReport struct {
	*pb.Site
	status siteStatus
	notice string // why a round has left out the site, or ""
}

// runReport reads the record of a run together with its jobs, nodes and stored parts.
type runReport struct {
	st    *state.State
	run   *pb.SiteRun
	sites []siteReport // sorted by index
}

// FindSiteRun returns the run in which a job takes part, or nil. The job may come from the archive, and a
// later job with the same ID may belong to another team. Such a job's run is not returned.
func FindSiteRun(st *state.State, job *pb.Job) *pb.SiteRun {
	owner, _ := state.SiteOf(st, job)
	run := st.SiteRun(owner.Id)
	if owner.SubmitIndex > job.SubmitIndex || run.GetArtifact() != taskconventions.RoundsArtifact(owner.Id, owner.SubmitIndex) {
		return nil
	}
	return run
}

// ExplainRounds adds the rounds, the sites and the warnings of a job's run to x. It changes the remedy if the
// run can be continued. If the run cannot get its shared weights, it changes the reason and the remedy. st must
// be the live state.
func ExplainRounds(st *state.State, job *pb.Job, nowMS int64, x *pb.Explanation) {
	run := FindSiteRun(st, job)
	if run == nil {
		return
	}
	r := &runReport{st: st, run: run}
	r.collectSites()
	summary := append([]string{r.describeStorage()}, r.describeClosedRound(nowMS)...)
	if !state.IsJobFinished(st.Job(run.JobId).GetState()) {
		summary = append(summary, r.describeOpenRound())
	}
	x.Rounds = &pb.RoundsReport{Summary: summary}
	for _, s := range r.sitesByImportance(job.Id) {
		x.Rounds.Sites = append(x.Rounds.Sites, &pb.SiteReport{
			Index:       s.Index,
			JobId:       s.JobId,
			Status:      string(s.status),
			Notice:      s.notice,
			MemberRound: s.MemberRound,
			WaitedMs:    s.WaitedMs,
			SentBytes:   s.SentBytes,
		})
	}
	x.Warnings = append(x.Warnings, r.warnings()...)
	if job.State != pb.JobState_JOB_STATE_SUCCEEDED {
		r.explainMissingWeights(job, x)
	}
	if x.Rounds.Problem == "" {
		r.recommendContinue(job, x)
	}
}

// recommendContinue sets the remedy of an array or an index that has ended without success. A rerun with --again
// would start at round 0. A job that is not an array cannot inherit rounds, so it keeps its remedy.
func (r *runReport) recommendContinue(job *pb.Job, x *pb.Explanation) {
	array := r.st.Job(r.run.JobId)
	hasSucceeded := job.State == pb.JobState_JOB_STATE_SUCCEEDED && job.CopiesFailed == 0
	if array.GetSpec().GetArray() == nil || !state.IsJobFinished(job.State) || hasSucceeded || rounds.NewestSnapshot(r.run) == nil {
		return
	}
	nodes, isLost := r.findUnavailableParts(rounds.HistorySpans(r.run))
	if isLost && !r.canRenewSnapshot() {
		return
	}
	// The command names the array, because a continued index would train alone.
	command := "llmos run --continue " + array.Id + timeLimitHint(job)
	remedy := fmt.Sprintf("to continue from round %d, run: %s", r.run.ClosedRound, command)
	switch {
	case array.State == pb.JobState_JOB_STATE_STOPPING:
		remedy = fmt.Sprintf("to continue from round %d, wait until the array has stopped, and then run: %s", r.run.ClosedRound, command)
	case !state.IsJobFinished(array.State):
		remedy = fmt.Sprintf("the other sites continue without this site; to continue with this site from the last closed round "+
			"(now round %d), run llmos stop %s, and then run: %s", r.run.ClosedRound, array.Id, command)
	case len(nodes) > 0:
		remedy = fmt.Sprintf("to continue from round %d, reconnect the nodes that store its weights (%s), and then run: %s",
			r.run.ClosedRound, humanize.TruncatedList(nodes, maxNodesInReason), command)
	}
	// A remedy for the cause of an index's failure stays valid.
	if job.Id != array.Id && x.Remedy != "" && x.Remedy != continueHint(r.st, job) {
		remedy = x.Remedy + "; " + remedy
	}
	x.Remedy = remedy
}

// collectSites lists the sites that have joined, and then the array's other unfinished jobs up to the limit of a run.
func (r *runReport) collectSites() {
	sites := slices.Clone(r.run.Sites)
	for j := range r.st.Children(r.run.JobId) {
		if len(sites) >= rounds.MaxSites {
			break
		}
		if isArrayTask(r.st, j) && !state.IsJobFinished(j.State) && rounds.FindSite(r.run, j.ArrayIndex) == nil {
			sites = append(sites, &pb.Site{Index: j.ArrayIndex, JobId: j.Id})
		}
	}
	slices.SortFunc(sites, func(a, b *pb.Site) int { return int(a.Index - b.Index) })
	for _, s := range sites {
		r.sites = append(r.sites, siteReport{Site: s, status: r.statusOf(s), notice: r.leftOutNotice(s)})
	}
}

func (r *runReport) statusOf(s *pb.Site) siteStatus {
	job := r.st.Job(s.JobId)
	switch {
	case job.GetState() == pb.JobState_JOB_STATE_FAILED:
		return siteFailed
	case job.GetState() == pb.JobState_JOB_STATE_CANCELLED:
		return siteCancelled
	case job == nil || state.IsJobFinished(job.State):
		return siteFinished
	case job.State == pb.JobState_JOB_STATE_PENDING:
		return sitePending
	case r.hasUnreachableTask(job):
		return siteUnreachable
	case job.State == pb.JobState_JOB_STATE_STOPPING:
		return siteStopping
	case s.Epoch != job.Epoch && r.run.ClosedRound == 0:
		return siteStarting
	case s.Epoch != job.Epoch || !s.Awaited:
		return siteCatchingUp
	case s.Contribution == nil:
		return siteApplying
	case !rounds.IsComplete(s.Contribution):
		return siteTraining
	case slices.ContainsFunc(r.partsOf(rounds.ContributionSpan(r.run, s.Contribution)), r.awaitsCopy):
		return siteCopying
	}
	return siteAnnounced
}

func (r *runReport) hasUnreachableTask(job *pb.Job) bool {
	for task := range r.st.JobTasks(job.Id, job.Epoch) {
		if !r.isNodeReady(task.NodeId) {
			return true
		}
	}
	return false
}

func (r *runReport) isNodeReady(id string) bool {
	return r.st.Node(id).GetState() == pb.NodeState_NODE_STATE_READY
}

// partsOf returns the stored parts of uploads.
func (r *runReport) partsOf(spans ...rounds.Span) (parts []*pb.ArtifactVersion) {
	for _, span := range spans {
		for number := range span.Versions() {
			if v := r.st.ArtifactVersion(r.run.Artifact, number); v != nil {
				parts = append(parts, v)
			}
		}
	}
	return parts
}

// awaitsCopy reports whether a part has no copy outside its site, although a node there could store a copy.
// The leader also accepts a part whose copies have stalled, which the state does not show.
func (r *runReport) awaitsCopy(v *pb.ArtifactVersion) bool {
	if slices.ContainsFunc(v.NodeIds, func(id string) bool { return r.isOutsideSite(v, id) && r.isNodeReady(id) }) {
		return false
	}
	for node := range r.outsideTargets(v) {
		if !replication.HasFullDisk(node) {
			return true
		}
	}
	return false
}

// isOutsideSite reports whether a node is outside the site that has stored a part.
func (r *runReport) isOutsideSite(v *pb.ArtifactVersion, nodeID string) bool {
	part := v.SitePart
	if nodeID == part.GetNodeId() {
		return false
	}
	return part.GetLabelValue() == "" || r.st.Node(nodeID).GetLabels()[part.Label] != part.LabelValue
}

// outsideTargets iterates over the nodes in service that are outside a part's site and may store the part.
func (r *runReport) outsideTargets(v *pb.ArtifactVersion) iter.Seq[*pb.Node] {
	queue := r.st.Artifact(v.Artifact).GetQueue()
	return func(yield func(*pb.Node) bool) {
		for node := range r.st.Nodes() {
			isTarget := state.IsNodeInService(node) && state.NodeAllowsQueue(node, queue) && r.isOutsideSite(v, node.Id)
			if isTarget && !yield(node) {
				return
			}
		}
	}
}

func (r *runReport) leftOutNotice(s *pb.Site) string {
	job := r.st.Job(s.JobId)
	hasFinished := job == nil || state.IsJobFinished(job.State)
	switch {
	case s.LeftOutRound == 0 || s.MemberRound >= s.LeftOutRound+leftOutNoticeRounds:
		return ""
	case hasFinished && s.LeftOutReason == pb.LeftOutReason_LEFT_OUT_REASON_LATE: // the round after a site's last round awaits the site
		return ""
	}
	return fmt.Sprintf("left out of round %d, because %s", s.LeftOutRound, rounds.DescribeReason(s.LeftOutReason))
}

// describeClosedRound returns one line, or none before the first round has closed.
func (r *runReport) describeClosedRound(nowMS int64) []string {
	number := r.run.ClosedRound
	if number == 0 {
		return nil
	}
	step := r.run.Step
	last := rounds.LastClosed(r.run)
	if last == nil { // the run continues from the snapshot of another job
		return []string{fmt.Sprintf("round %d: closed at step %d", number, step)}
	}
	var members []int32
	var size int64
	for _, u := range last.Contributions {
		members = append(members, u.Site)
		size += u.SizeBytes
	}
	content := "without a valid contribution"
	if len(members) > 0 {
		content = fmt.Sprintf("with %s from %s", humanize.CompactBytes(size), nameSites(members))
	}
	age := formatRoundTime(max(nowMS-last.ClosedMs, 0))
	waited := formatRoundTime(last.WaitedMs)
	return []string{fmt.Sprintf("round %d: closed %s ago at step %d, %s, after waiting %s", number, age, step, content, waited)}
}

func (r *runReport) describeOpenRound() string {
	var order []siteStatus
	groups := map[siteStatus][]int32{}
	for _, s := range r.sites {
		if groups[s.status] == nil {
			order = append(order, s.status)
		}
		groups[s.status] = append(groups[s.status], s.Index)
	}
	clauses := []string{fmt.Sprintf("round %d: open", r.run.ClosedRound+1)}
	if !rounds.CanClose(r.run) {
		clauses = append(clauses, "waiting for a snapshot of the shared weights")
	}
	for _, status := range order {
		clauses = append(clauses, fmt.Sprintf("%s %s", nameSites(groups[status]), status))
	}
	return strings.Join(clauses, "; ")
}

func (r *runReport) describeStorage() string {
	var size int64
	for v := range r.st.ArtifactVersions(r.run.Artifact) {
		size += v.SizeBytes * int64(len(v.NodeIds))
	}
	return fmt.Sprintf("stored rounds: %s on the nodes, including snapshots and copies", humanize.CompactBytes(size))
}

// sitesByImportance returns the site of the given job, then the sites with a problem, and then the others. A
// client can therefore omit the end of the list.
func (r *runReport) sitesByImportance(jobID string) []siteReport {
	rank := func(s siteReport) int {
		switch {
		case s.JobId == jobID:
			return 0
		case s.notice != "" || slices.Contains([]siteStatus{siteUnreachable, siteFailed, siteCatchingUp}, s.status):
			return 1
		}
		return 2
	}
	return slices.SortedStableFunc(slices.Values(r.sites), func(a, b siteReport) int { return rank(a) - rank(b) })
}

// DescribeSite returns one line about a site.
func DescribeSite(s *pb.SiteReport) string {
	totals := fmt.Sprintf("waited %s and sent %s in total", formatRoundTime(s.WaitedMs), humanize.CompactBytes(s.SentBytes))
	text := fmt.Sprintf("site %d: %s; %s", s.Index, s.Status, totals)
	if s.Notice != "" {
		text += "; " + s.Notice
	}
	return text
}

// explainMissingWeights reports that no site has the shared weights, and that no site can compute them from the stored parts.
func (r *runReport) explainMissingWeights(job *pb.Job, x *pb.Explanation) {
	nodes, isLost := r.findUnavailableParts(rounds.HistorySpans(r.run))
	if len(nodes) == 0 && !isLost || r.canRenewSnapshot() {
		return
	}
	var problem string
	switch {
	case isLost:
		problem = fmt.Sprintf("the shared weights of round %d are lost, because the nodes that stored them are gone", r.run.ClosedRound)
		x.Remedy = "submit a new job that loads the weights from a checkpoint"
		if !state.IsJobFinished(job.State) {
			x.Remedy = fmt.Sprintf("run llmos stop %s, and %s", r.run.JobId, x.Remedy)
		}
	case state.IsJobFinished(job.State):
		return
	default:
		names := humanize.TruncatedList(nodes, maxNodesInReason)
		problem = fmt.Sprintf("the run cannot continue, because the shared weights of round %d are only on unreachable nodes (%s)",
			r.run.ClosedRound, names)
		x.Remedy = "restart or reconnect those nodes, and the run continues; if the nodes are gone for good, " +
			"submit a new job that loads the weights from a checkpoint"
	}
	x.Rounds.Problem = problem
	x.Reason = strings.TrimSuffix(problem+"; "+x.Reason, "; ")
}

// findUnavailableParts returns the sorted names of the nodes that store a part which no reachable node has.
// isLost is true if no node at all has some part.
func (r *runReport) findUnavailableParts(spans []rounds.Span) (nodes []string, isLost bool) {
	for _, v := range r.partsOf(spans...) {
		if slices.ContainsFunc(v.NodeIds, r.isNodeReady) {
			continue
		}
		isLost = isLost || len(v.NodeIds) == 0
		for _, id := range v.NodeIds {
			nodes = append(nodes, r.st.Node(id).GetName())
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes), isLost
}

// canRenewSnapshot reports whether the run will get a snapshot that replaces its unavailable parts.
func (r *runReport) canRenewSnapshot() bool {
	areAvailable := func(spans ...rounds.Span) bool {
		nodes, isLost := r.findUnavailableParts(spans)
		return len(nodes) == 0 && !isLost
	}
	if next := r.run.NextSnapshot; rounds.IsComplete(next) && areAvailable(rounds.SnapshotSpan(r.run, next)) {
		return true
	}
	var lastRound []rounds.Span
	for _, u := range rounds.LastClosed(r.run).GetContributions() {
		lastRound = append(lastRound, rounds.ContributionSpan(r.run, u))
	}
	canApplyLastRound := areAvailable(lastRound...)
	return slices.ContainsFunc(r.sites, func(s siteReport) bool {
		hasJoined := s.status == siteTraining || s.status == siteCopying || s.status == siteAnnounced
		return hasJoined || s.status == siteApplying && canApplyLastRound
	})
}

// nameSites returns a phrase such as "sites 0-3,7".
func nameSites(sites []int32) string {
	return humanize.PluralForm(len(sites), "site", "sites") + " " + indices.From(sites).Text(maxSiteRangesShown)
}

func formatRoundTime(ms int64) string {
	d := time.Duration(ms) * time.Millisecond
	if d < 10*time.Second {
		return fmt.Sprintf("%.1fs", d.Seconds())
	}
	return d.Round(time.Second).String()
}
