package inspectcmd

import (
	"context"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

// This file links the rerun of a sweep to the earlier sweep. The link lets commands warn that a rerun
// contains only some of the runs.

const (
	// rerunOfLabel holds the ID of the sweep whose runs a sweep repeats.
	rerunOfLabel = "rerun-of"
	// maxRerunChain limits the requests that follow rerunOfLabel from one job.
	maxRerunChain = 20
)

// LabelSweepRerun records in spec that it reruns the sweep, or the run of a sweep, with the given ID.
func LabelSweepRerun(ctx context.Context, s *clibase.Session, id string, spec *pb.JobSpec) error {
	if !jobview.IsSweep(spec) {
		return nil
	}
	view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: id})
	if err != nil {
		return err
	}
	if parent := view.GetJob().GetParent(); parent != "" {
		id = parent
	}
	if spec.Labels == nil {
		spec.Labels = map[string]string{}
	}
	spec.Labels[rerunOfLabel] = id
	return nil
}

// isPartialRerun reports whether job is an array with only some indices of an earlier array.
func isPartialRerun(job *pb.Job) bool {
	array := job.GetSpec().GetArray()
	return array.GetWhole() != "" && indices.Of(array).Count() < indices.Whole(array).Count()
}

// findEarlierSweeps returns the IDs of the sweeps that job reruns, oldest first. complete is true if
// the first of those sweeps has all runs.
func findEarlierSweeps(ctx context.Context, s *clibase.Session, job *pb.Job) (ids []string, complete bool) {
	for isPartialRerun(job) {
		id := job.Spec.Labels[rerunOfLabel]
		if id == "" || len(ids) == maxRerunChain {
			return ids, false
		}
		view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if err != nil || !jobview.IsSweep(view.GetJob().GetSpec()) || view.Job.SubmitIndex >= job.SubmitIndex {
			return ids, false
		}
		job, ids = view.Job, slices.Insert(ids, 0, view.Job.Id)
	}
	return ids, true
}

// notePartialReruns prints a note for each job that reruns only some indices of an array, unless jobs
// includes the original array.
func notePartialReruns(ctx context.Context, a *clibase.App, s *clibase.Session, jobs []*pb.Job) {
	var listed []string
	for _, job := range jobs {
		listed = append(listed, job.Id)
	}
	for _, job := range jobs {
		if !isPartialRerun(job) {
			continue
		}
		whole := indices.Whole(job.Spec.Array)
		earlier, complete := findEarlierSweeps(ctx, s, job)
		advice := "to compare all runs, also name the original job array in llmos runs"
		if complete {
			if slices.Contains(listed, earlier[0]) {
				continue
			}
			earlier = slices.DeleteFunc(earlier, func(id string) bool { return slices.Contains(listed, id) })
			advice = "to compare all runs, run: llmos runs " + strings.Join(slices.Concat(earlier, listed), " ")
		} else if slices.ContainsFunc(jobs, func(j *pb.Job) bool { return j.Spec.GetArray() != nil && slices.Equal(indices.Of(j.Spec.Array), whole) }) {
			continue // that array is probably the original
		}
		a.Eprintf("note: %s is a rerun and covers only %d of %d runs; %s\n", job.Id, indices.Of(job.Spec.Array).Count(), whole.Count(), advice)
	}
}

// findNamedJobs returns the jobs that the arguments of llmos runs name. It omits a job that it cannot
// read.
func findNamedJobs(ctx context.Context, s *clibase.Session, args []string) (jobs []*pb.Job) {
	for name := range strings.FieldsFuncSeq(strings.Join(args, ","), func(r rune) bool { return r == ',' || r == ' ' }) {
		if view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: name}); err == nil {
			jobs = append(jobs, view.Job)
		}
	}
	return jobs
}
