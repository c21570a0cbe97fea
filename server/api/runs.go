package api

import (
	"context"
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/server/jobreport"
)

const (
	maxComparedJobs = 100
	maxComparedRuns = limits.ArraySize
)

// ListRuns ranks the named jobs, and the elements of the named arrays, by a metric.
func (s *clusterService) ListRuns(ctx context.Context, req *pb.ListRunsRequest) (*pb.ListRunsResponse, error) {
	names := strings.FieldsFunc(strings.Join(req.GetJobIds(), ","), func(r rune) bool { return r == ',' || r == ' ' })
	if len(names) == 0 || len(names) > maxComparedJobs {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request names %d jobs, but must name 1 to %d", len(names), maxComparedJobs).
			Hint("name a job array to compare its elements").At("job_ids", 0)
	}
	if err := checkFieldLength("metric", strings.TrimPrefix(req.GetMetric(), runmetrics.EvaluationPrefix), limits.ProgressNameBytes); err != nil {
		return nil, err
	}
	if _, known := pb.MetricGoal_name[int32(req.GetGoal())]; !known {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown goal %d", req.GetGoal()).Hint("use METRIC_GOAL_MIN or METRIC_GOAL_MAX").At("goal", 0)
	}
	live, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	var runs []*pb.Run
	var sweeps []*pb.ArraySpec
	listed := map[string]bool{}
	for _, name := range names {
		st, job, err := s.findLiveOrArchivedJob(ctx, live, name, access.ViewJobs)
		if err != nil {
			return nil, err
		}
		jobs := slices.Values([]*pb.Job{job})
		sweep := job.Spec.GetArray()
		if sweep != nil {
			jobs = jobreport.AllArrayTasks(s.b.Archive(), st, job.Id)
		} else if state.IsParentJob(job) {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is a service or a cron job, and reports no metrics itself", job.Id).
				Hint("name jobs or a job array").At("job_ids", 0)
		} else if job.Parent != "" {
			sweep = s.arrayOf(ctx, live, job)
		}
		if sweep != nil {
			sweeps = append(sweeps, sweep)
		}
		for j := range jobs {
			if !listed[j.Id] {
				listed[j.Id] = true
				runs = append(runs, s.buildRun(st, j, sweep))
			}
		}
		if len(runs) > maxComparedRuns {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the jobs have more than %d runs in total", maxComparedRuns).Hint("compare fewer job arrays at once").At("job_ids", 0)
		}
	}
	return jobreport.RankRuns(runs, sweeps, req.GetMetric(), req.GetGoal()), nil
}

// arrayOf returns the spec of the array that a child job belongs to, or nil.
func (s *clusterService) arrayOf(ctx context.Context, st *state.State, child *pb.Job) *pb.ArraySpec {
	_, parent, err := s.findLiveOrArchivedJob(ctx, st, child.Parent, access.ViewJobs)
	if err != nil { // the child is still worth listing without its parameters
		return nil
	}
	return parent.GetSpec().GetArray()
}

func (s *clusterService) buildRun(st *state.State, job *pb.Job, sweep *pb.ArraySpec) *pb.Run {
	v := &pb.JobView{Job: job, Attempt: st.Attempt(job.Id, job.Epoch)}
	if job.State == pb.JobState_JOB_STATE_RUNNING || job.State == pb.JobState_JOB_STATE_STOPPING {
		v.Progress = s.b.JobProgress(job.Id)
		v.Stalls = s.b.StalledRanks(job.Id)
	}
	run := jobreport.NewRun(job, sweep, jobreport.JobMetrics(st, job, v.Progress), s.findProblem(v))
	run.LogsExpireMs = jobreport.LogsExpireMS(s.b.LocalState(), job)
	return run
}

// findProblem returns the problem of the job in v, or nil. v must have its progress and stalls.
func (s *clusterService) findProblem(v *pb.JobView) *pb.Problem {
	if problem := jobreport.DivergenceProblem(v.Job, v.Attempt, v.Progress); problem != nil || v.Job.State != pb.JobState_JOB_STATE_RUNNING {
		return problem
	}
	problem := jobreport.StallProblem(v.Stalls, s.b.Now().UnixMilli())
	if problem != nil && problem.Rank < 0 { // the controller knows whether a rank is saving or evaluating
		if reason := s.b.ExplainPending(v.Job.Id).GetReason(); reason != "" {
			problem.Text = reason
		}
	}
	return problem
}
