package fsm

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
)

// This file selects the run that provides the outputs of a sweep. The result must agree with
// runmetrics.BestStoredRun. The sweep stores its best run, so a finished run needs only one
// comparison, and the result remains after runs are archived.

// ranksRuns reports whether job is a sweep with an output that all runs share. job may be nil.
func (a *applier) ranksRuns(job *pb.Job) bool {
	array := job.GetSpec().GetArray()
	isSweep := len(array.GetParameters()) > 0 || array.GetMetric() != ""
	if !isSweep || !a.txn.Supports(stateversion.BestRuns) {
		return false
	}
	return slices.ContainsFunc(job.Spec.Roles, func(role *pb.RoleSpec) bool {
		return slices.ContainsFunc(role.Outputs, func(out *pb.OutputSpec) bool { return !out.ByCopy })
	})
}

// isRankedOutput reports whether job is a sweep whose runs all publish the named artifact.
func (a *applier) isRankedOutput(job *pb.Job, name string) bool {
	if !a.ranksRuns(job) {
		return false
	}
	for _, role := range job.Spec.Roles {
		for _, out := range role.Outputs {
			if !out.ByCopy && a.matchOutputName(job, role, out, name, false, 0) != "" {
				return true
			}
		}
	}
	return false
}

func (a *applier) hasDiverged(run *pb.Job) bool {
	return a.txn.Attempt(run.GetId(), run.GetEpoch()).GetDivergence() != nil
}

// tagAtPublish returns the tag that a new version gets immediately. A task's output gets none, because
// the job can still fail, and the metrics of a sweep's run arrive later. The artifact must still have
// space for the tag.
func (a *applier) tagAtPublish(artifact *pb.Artifact, v *pb.ArtifactVersion, tag string) (string, *pb.Fault) {
	awaitsSuccess := v.JobId != "" && a.txn.Supports(stateversion.CompleteOutputs)
	if tag == "" || !awaitsSuccess && !a.awaitsRanking(v) {
		return tag, nil
	}
	return "", setTag(state.CopyArtifact(artifact), tag, 0)
}

// awaitsRanking reports whether only rankRun may tag a version.
func (a *applier) awaitsRanking(v *pb.ArtifactVersion) bool {
	return a.isRankedOutput(a.txn.Job(v.Array), v.Artifact) && !state.IsFromBestRun(a.txn, v)
}

// rankRun updates a sweep's best run and tags for a finished run. sweep must be a mutable copy.
func (a *applier) rankRun(sweep, run *pb.Job) {
	previous := sweep.BestRun
	best := a.betterRun(sweep, previous, run)
	// Runs can have finished at an earlier state version, and an evaluation can replace a score.
	if previous == nil || a.hasOutdatedCost(previous) || a.hasLostScore(sweep, run) {
		best = a.findBestRun(sweep)
	}
	sweep.BestRun = best
	switch {
	case best.Metric == "" && !a.hasDiverged(run):
		a.tagOutputs(sweep, run)
	case best.JobId != "" && !proto.Equal(best, previous):
		a.tagOutputs(sweep, a.txn.Job(best.JobId))
	}
}

// rankEvaluatedRun ranks a finished run again after an evaluation has added metrics.
func (a *applier) rankEvaluatedRun(run *pb.Job) *pb.Fault {
	sweep := a.txn.Job(run.Parent)
	if !a.ranksRuns(sweep) || !state.IsJobFinished(run.State) {
		return nil
	}
	sweep = state.CopyJob(sweep)
	a.rankRun(sweep, run)
	return a.txn.PutJob(sweep)
}

// hasOutdatedCost reports whether a run was selected before stateversion.StoredModels, so that its cost
// cannot be compared with the cost of other runs.
func (a *applier) hasOutdatedCost(best *pb.BestRun) bool {
	return best.JobId != "" && !best.ByStoredModel && a.txn.Supports(stateversion.StoredModels)
}

// hasLostScore reports whether run is the stored best run, but no longer has the stored result.
func (a *applier) hasLostScore(sweep, run *pb.Job) bool {
	if sweep.BestRun.JobId != run.Id {
		return false
	}
	now := a.betterRun(sweep, nil, run)
	return now.JobId == "" || now.Cost > sweep.BestRun.Cost
}

// findBestRun ranks all finished runs of a sweep, which has at most maxArraySize runs.
func (a *applier) findBestRun(sweep *pb.Job) *pb.BestRun {
	best := &pb.BestRun{}
	for index := range a.arrayIndices(sweep.Spec.Array).All() {
		run := a.txn.Job(state.ChildJobID(sweep.Id, index))
		if state.IsJobFinished(run.GetState()) {
			best = a.betterRun(sweep, best, run)
		}
	}
	return best
}

// betterRun returns the better of best, which may be nil, and a finished run.
func (a *applier) betterRun(sweep *pb.Job, best *pb.BestRun, run *pb.Job) *pb.BestRun {
	array := sweep.Spec.Array
	metrics := runmetrics.WithEvaluations(run.Metrics, run.EvaluationMetrics)
	name := selectSweepMetric(best, array.Metric, metrics)
	if best == nil || name != best.Metric {
		best = &pb.BestRun{Metric: name} // no earlier run has reported this metric
	}
	cost, hasCost := a.runCost(array, metrics, name)
	if !hasCost || run.State != pb.JobState_JOB_STATE_SUCCEEDED || a.hasDiverged(run) {
		return best
	}
	winsTie := cost == best.Cost && run.ArrayIndex < best.ArrayIndex
	if best.JobId == "" || cost < best.Cost || winsTie {
		return &pb.BestRun{Metric: name, JobId: run.Id, ArrayIndex: run.ArrayIndex, Cost: cost, ByStoredModel: a.txn.Supports(stateversion.StoredModels)}
	}
	return best
}

// runCost returns BestRun.cost for a run with the given metrics, and whether the run has a usable value.
func (a *applier) runCost(array *pb.ArraySpec, metrics *pb.MetricSummary, name string) (cost float64, ok bool) {
	goal := runmetrics.Goal(name, array.Goal)
	if !a.txn.Supports(stateversion.StoredModels) {
		metric := runmetrics.Find(metrics, name)
		return runmetrics.Cost(metric, goal), metric.GetCount() != 0
	}
	value, ok := runmetrics.StoredValue(metrics, name, goal, array.StoredModel)
	return runmetrics.ValueCost(value, goal), ok
}

// selectSweepMetric returns the metric of a sweep after one more run. If the runs have reported only
// other metrics, the result is the requested metric, for which no run qualifies. The result is ""
// only while no run has reported any metric.
func selectSweepMetric(best *pb.BestRun, requested string, run *pb.MetricSummary) string {
	selected := best.GetMetric()
	if best.GetJobId() == "" && selected == requested {
		selected = "" // the name may still resolve to the metric of an evaluation
	}
	if name := runmetrics.SelectMetric(selected, requested, run); name != "" {
		return name
	}
	if len(run.GetMetrics()) > 0 {
		return requested
	}
	return best.GetMetric()
}

// tagOutputs moves the tags of a sweep's shared outputs to the versions that run has published.
func (a *applier) tagOutputs(sweep, run *pb.Job) {
	for _, task := range a.txn.JobTasks(run.Id, run.Epoch) {
		for out, names := range a.declaredOutputs(run, task) {
			if out.Tag == "" || out.ByCopy {
				continue
			}
			if v := a.versionFromTask(names[0], run.Id, run.Epoch, task.Rank); v != nil {
				a.moveSweepTag(sweep, out.Tag, v)
			}
		}
	}
}

func (a *applier) moveSweepTag(sweep *pb.Job, tag string, v *pb.ArtifactVersion) {
	artifact := a.txn.Artifact(v.Artifact)
	for _, t := range artifact.Tags {
		if t.Name == tag && a.keepsTag(sweep, a.txn.ArtifactVersion(v.Artifact, t.Version), v) {
			return
		}
	}
	a.tagOutput(sweep, tag, v)
}

// keepsTag reports whether the tagged version takes precedence over the sweep's candidate. Without
// a metric, the newer version does. A rerun of some runs must beat the sweep that it completes.
func (a *applier) keepsTag(sweep *pb.Job, tagged, candidate *pb.ArtifactVersion) bool {
	if sweep.BestRun.Metric == "" {
		return tagged.Version > candidate.Version
	}
	if tagged.Array == sweep.Id || !state.IsFromBestRun(a.txn, tagged) {
		return false
	}
	earlier := a.txn.Job(tagged.Array)
	if !isPartialRerun(sweep.Spec.Array, earlier.Spec.Array) {
		return false
	}
	rival := earlier.BestRun
	if run := a.txn.Job(rival.JobId); run != nil && a.hasOutdatedCost(rival) {
		rival = a.betterRun(earlier, nil, run)
	}
	return rival.JobId != "" && rival.Metric == sweep.BestRun.Metric && rival.Cost <= sweep.BestRun.Cost
}

func isPartialRerun(rerun, earlier *pb.ArraySpec) bool {
	if rerun.Whole == "" || rerun.Goal != earlier.Goal {
		return false
	}
	return slices.EqualFunc(rerun.Parameters, earlier.Parameters, func(a, b *pb.SweepParameter) bool {
		return proto.Equal(a, b)
	})
}

// selectProducer returns the ID of the job whose version of an artifact a dependent of jobID reads.
// That job is the best run for a sweep with a metric, and jobID otherwise.
func (a *applier) selectProducer(jobID, artifact string) (string, *pb.Fault) {
	job := a.txn.Job(jobID)
	best := job.GetBestRun()
	if best.GetMetric() == "" || !a.isRankedOutput(job, artifact) {
		return jobID, nil
	}
	if best.JobId == "" {
		return "", conflictError("to see the runs, run: llmos runs "+jobID,
			"input %s is missing: every run of sweep %s diverged, did not succeed or has no value for %s",
			artifact, jobID, best.Metric)
	}
	return best.JobId, nil
}
