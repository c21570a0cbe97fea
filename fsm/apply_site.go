package fsm

import (
	"bytes"
	"cmp"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file stores the rounds of jobs that train across sites. Package rounds has the rules.

// defaultSiteLabel tells the sites apart if the job has no "within" constraint.
const defaultSiteLabel = "zone"

// changeSite applies the request of a task. The task selects the run and the site, so a site has no way to
// name another.
func (a *applier) changeSite(c *pb.ChangeSite) *pb.Fault {
	task := a.txn.Task(c.TaskId)
	job := a.txn.Job(task.GetJobId())
	if !state.IsTaskLive(task.GetState()) || job.Epoch != task.Epoch {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, "", "task %q has ended", truncateText(c.TaskId))
	}
	owner, site := state.SiteOf(a.txn, job)
	if len(owner.Spec.GetArray().GetParameters()) > 0 {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "", "submit one array without parameters for each configuration",
			"Sites would average the runs of the sweep %s into one model", owner.Id)
	}
	by := rounds.Caller{Site: site, JobID: job.Id, Epoch: job.Epoch}
	run := &pb.SiteRun{JobId: owner.Id, Artifact: taskconventions.RoundsArtifact(owner.Id, owner.SubmitIndex), NextVersion: 1}
	if stored := a.txn.SiteRun(owner.Id); stored != nil {
		run = rounds.Edit(stored)
	}
	var f *pb.Fault
	switch change := c.GetChange().GetChange().(type) {
	case *pb.SiteChange_Join:
		rounds.EnterGeneration(run, compat.ClusterGeneration(a.txn.Cluster()))
		f = rounds.Join(run, by, change.Join, a.txn.TimeMS())
	case *pb.SiteChange_AddPart:
		f = a.addRoundPart(run, by, task, change.AddPart)
	default:
		f = invalidFieldError("change", "the request has no change")
	}
	if f == nil {
		a.txn.PutSiteRun(run)
	}
	return f
}

func (a *applier) addRoundPart(run *pb.SiteRun, by rounds.Caller, task *pb.Task, req *pb.AddRoundPart) *pb.Fault {
	if known := a.txn.ArtifactVersion(run.Artifact, req.Version); known != nil {
		if !bytes.Equal(known.ManifestSha256, req.ManifestSha256) {
			return conflictError("", "part %d of the rounds of %s has other data", req.Version, run.JobId)
		}
		a.addArtifactHolder(known, task.NodeId)
		return nil
	}
	v := &pb.ArtifactVersion{
		Artifact:       run.Artifact,
		Version:        req.Version,
		ManifestSha256: req.ManifestSha256,
		ContentName:    taskconventions.RoundPartName,
		SizeBytes:      req.SizeBytes,
		Files:          1,
		CreatedMs:      a.txn.TimeMS(),
		NodeIds:        []string{task.NodeId},
	}
	if f := checkPublishedVersion(v, &pb.PublishArtifact{}); f != nil {
		return f
	}
	part, f := rounds.AddPart(run, by, req, a.txn.TimeMS())
	if f != nil {
		return f
	}
	label := cmp.Or(a.txn.Job(task.JobId).Spec.GetPlacement().GetWithin(), defaultSiteLabel)
	v.SitePart = &pb.SitePart{
		Part:         part,
		NodeId:       task.NodeId,
		Label:        label,
		LabelValue:   a.txn.Node(task.NodeId).GetLabels()[label],
		ReaderNodeId: a.findReaderNode(run, by.Site, task.Rank),
	}
	return a.putRoundPart(run, v)
}

// findReaderNode returns the node on which another site runs a rank, or "".
func (a *applier) findReaderNode(run *pb.SiteRun, ownSite, rank int32) string {
	for _, s := range run.Sites {
		task := a.txn.Task(state.TaskID(s.JobId, s.Epoch, rank))
		if s.Index != ownSite && s.Awaited && state.IsTaskLive(task.GetState()) {
			return task.NodeId
		}
	}
	return ""
}

// putRoundPart records a new version in the artifact of a run.
func (a *applier) putRoundPart(run *pb.SiteRun, v *pb.ArtifactVersion) *pb.Fault {
	owner := a.txn.Job(run.JobId)
	artifact := &pb.Artifact{Name: run.Artifact, CreatedMs: a.txn.TimeMS()}
	artifact.Purpose = &pb.ArtifactPurpose{Kind: stored.Rounds, JobId: run.JobId}
	if existing := a.txn.Artifact(run.Artifact); existing != nil {
		artifact = state.CopyArtifact(existing)
	} else if a.txn.ArtifactCount() >= maxArtifacts {
		return conflictError("remove unused data with llmos data rm", "the cluster has reached the limit of %d artifacts", maxArtifacts)
	}
	artifact.Owner = owner.User // the job can move to another user or queue
	artifact.Queue = state.JobQueue(owner.Spec)
	artifact.Made = max(artifact.Made, v.Version)
	artifact.Newest = max(artifact.Newest, v.Version)
	v.Source = "the rounds of " + run.JobId
	v.User = owner.User
	a.txn.PutArtifactVersion(v)
	a.txn.PutArtifact(artifact)
	return nil
}

func (a *applier) advanceRun(c *pb.AdvanceRun) *pb.Fault {
	old := a.txn.SiteRun(c.JobId)
	if old == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "job %q has no rounds", truncateText(c.JobId))
	}
	run := rounds.Edit(old)
	rounds.EnterGeneration(run, compat.ClusterGeneration(a.txn.Cluster()))
	rounds.DiscardLostContributions(run, a.txn)
	if f := rounds.Advance(run, c, a.txn.TimeMS()); f != nil {
		return f
	}
	a.txn.PutSiteRun(run)
	if c.CloseRound == 0 {
		return nil
	}
	for _, s := range run.Sites {
		hasFinished := state.IsJobFinished(a.txn.Job(s.JobId).GetState())
		if s.LeftOutRound == c.CloseRound && !hasFinished {
			message := a.txn.Textf("round %d left out site %d: %s", c.CloseRound, s.Index, rounds.DescribeReason(s.LeftOutReason))
			a.txn.AddEvent(&pb.Event{Kind: "site.left_out", JobId: s.JobId, Message: message})
		}
	}
	return nil
}

// inheritSiteRun lets an array that resumes another array start from that array's last closed round. The
// nodes store the shared parts only once.
func (a *applier) inheritSiteRun(array *pb.Job) *pb.Fault {
	source := a.txn.SiteRun(array.Spec.GetResume().GetJob())
	if rounds.NewestSnapshot(source) == nil {
		return nil
	}
	run := rounds.Continue(source)
	run.JobId = array.Id
	run.Artifact = taskconventions.RoundsArtifact(array.Id, array.SubmitIndex)
	a.txn.PutSiteRun(run)
	for _, span := range rounds.ClosedSpans(run) {
		for number := range span.Versions() {
			v := state.CopyArtifactVersion(a.txn.ArtifactVersion(source.Artifact, number))
			v.Artifact = run.Artifact
			if f := a.putRoundPart(run, v); f != nil {
				return f
			}
		}
	}
	return nil
}

// isSiteLeftOut reports whether a job is a site that has missed too many rounds. Each retry would fail at its start.
func (a *applier) isSiteLeftOut(job *pb.Job) bool {
	owner, index := state.SiteOf(a.txn, job)
	missed := rounds.FindSite(a.txn.SiteRun(owner.Id), index).GetMissedRounds()
	return missed >= rounds.MaxMissedRounds && a.txn.Supports(stateversion.LeftOutSites)
}
