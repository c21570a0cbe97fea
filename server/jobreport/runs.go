package jobreport

import (
	"cmp"
	"maps"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/server/archive"
)

// maxRunMetrics limits the metrics of all runs in one response to about 2 MiB. Every run keeps the
// metric by which the runs are ranked.
const maxRunMetrics = 30_000

// NewRun returns the run for a job. sweep is the spec of the job's array, or nil.
func NewRun(job *pb.Job, sweep *pb.ArraySpec, metrics *pb.MetricSummary, problem *pb.Problem) *pb.Run {
	run := &pb.Run{JobId: job.Id, State: job.State, Metrics: metrics, Problem: problem, StartedMs: job.StartedMs, FinishedMs: job.FinishedMs}
	if job.State == pb.JobState_JOB_STATE_FAILED || job.State == pb.JobState_JOB_STATE_CANCELLED {
		run.Reason = job.Reason
	}
	run.Parameters = SweepValues(sweep, job.ArrayIndex)
	return run
}

// SweepValues returns the parameter values of a sweep's element by name, or nil for another job.
func SweepValues(sweep *pb.ArraySpec, index int32) (values map[string]string) {
	for _, p := range sweep.GetParameters() {
		if values == nil {
			values = map[string]string{}
		}
		if int(index) < len(p.Values) {
			values[p.Name] = p.Values[index]
		}
	}
	return values
}

// RankFinishedArray ranks the elements of an array that has finished. It returns nil if the array
// is neither in st nor in the archive.
func RankFinishedArray(a *archive.Archive, st *state.State, id string) *pb.ListRunsResponse {
	array := st.Job(id)
	if array == nil {
		_, array, _ = LoadArchivedJob(a, st, id, func(j *pb.Job) bool { return j.Id == id })
	}
	sweep := array.GetSpec().GetArray()
	if sweep == nil {
		return nil
	}
	var runs []*pb.Run
	for job := range AllArrayTasks(a, st, id) {
		runs = append(runs, NewRun(job, sweep, JobMetrics(st, job, nil), DivergenceProblem(job, st.Attempt(job.Id, job.Epoch), nil)))
		if len(runs) > limits.ArraySize {
			return nil
		}
	}
	return RankRuns(runs, []*pb.ArraySpec{sweep}, "", pb.MetricGoal_METRIC_GOAL_UNSPECIFIED)
}

// RankRuns sorts runs by the best value of a metric and names the best run. sweeps are the specs of
// the arrays that the runs belong to.
func RankRuns(runs []*pb.Run, sweeps []*pb.ArraySpec, metric string, goal pb.MetricGoal) *pb.ListRunsResponse {
	resp := &pb.ListRunsResponse{Runs: runs, MetricNames: metricNames(runs)}
	for _, sweep := range sweeps {
		metric = cmp.Or(metric, sweep.Metric)
		if runmetrics.ResolveName(resp.MetricNames, metric) == runmetrics.ResolveName(resp.MetricNames, sweep.Metric) {
			goal = cmp.Or(goal, sweep.Goal)
		}
		for _, p := range sweep.Parameters {
			if !slices.Contains(resp.ParameterNames, p.Name) {
				resp.ParameterNames = append(resp.ParameterNames, p.Name)
			}
		}
	}
	for _, run := range runs {
		resp.Metric = runmetrics.SelectMetric(resp.Metric, metric, run.Metrics)
	}
	resp.Metric = cmp.Or(resp.Metric, metric)
	resp.Goal = runmetrics.Goal(resp.Metric, goal)

	type rank struct {
		group int // 0: eligible as the best run; 1: has a value; 2: has none
		value float64
	}
	ranks := make(map[*pb.Run]rank, len(runs))
	for _, run := range runs {
		m := runmetrics.Find(run.Metrics, resp.Metric)
		r := rank{value: runmetrics.Cost(m, resp.Goal)}
		if m.GetCount() == 0 {
			r.group = 2
		} else if runmetrics.IsDisqualified(run) {
			r.group = 1
		}
		ranks[run] = r
	}
	slices.SortStableFunc(runs, func(a, b *pb.Run) int {
		return cmp.Or(cmp.Compare(ranks[a].group, ranks[b].group), cmp.Compare(ranks[a].value, ranks[b].value))
	})
	if len(runs) > 0 && ranks[runs[0]].group == 0 {
		resp.BestJobId = runs[0].JobId
	}
	dropExcessMetrics(resp)
	return resp
}

// maxMetricNames limits the names in a response, because every run can report different names.
const maxMetricNames = 256

func metricNames(runs []*pb.Run) []string {
	names := map[string]bool{}
	for _, run := range runs {
		for _, m := range run.Metrics.GetMetrics() {
			if len(names) < maxMetricNames {
				names[m.Name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(names))
}

func dropExcessMetrics(resp *pb.ListRunsResponse) {
	perRun := maxRunMetrics / max(len(resp.Runs), 1)
	for _, run := range resp.Runs {
		all := run.Metrics
		if len(all.GetMetrics())+len(all.GetBestModel().GetMetrics()) <= perRun {
			continue
		}
		run.Metrics = &pb.MetricSummary{Rank: all.Rank, Step: all.Step}
		if best := all.BestModel; best != nil {
			isOther := func(m *pb.Metric) bool { return m.Name != resp.Metric }
			run.Metrics.BestModel = &pb.BestModel{Step: best.Step, Metrics: slices.DeleteFunc(slices.Clone(best.Metrics), isOther)}
		}
		for i, m := range all.Metrics {
			if i < perRun-1 || m.Name == resp.Metric {
				run.Metrics.Metrics = append(run.Metrics.Metrics, m)
			}
		}
	}
}
