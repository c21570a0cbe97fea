//go:build !race

package simulation

import (
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// submitSlurmJob submits a job or an array with --nice.
func (u *users) submitSlurmJob() {
	if u.hasBacklog() {
		return
	}
	w := u.c.World
	fields := "resources: {gpus: 1}" + Pick(w, "", ", array: 2", ", whole_node: true")
	spec := u.parseJob("team", "sbatch", fields)
	spec.Slurm = &pb.SlurmSpec{Options: map[string]string{"nice": Pick(w, "-1", "0", "100")}, RoleTasks: []int32{1}}
	u.submitSpec(u.pickUser(), spec, fields)
}

// changeSlurmJob changes the nice value of a pending job, or reports a step error of any other job.
func (u *users) changeSlurmJob() {
	c := u.c
	jobs := u.unfinishedJobs(func(j *pb.Job) bool { return j.Spec.Slurm != nil && !state.IsParentJob(j) })
	if len(jobs) == 0 {
		return
	}
	job := Pick(c.World, jobs...)
	if job.State == pb.JobState_JOB_STATE_PENDING {
		nice := Pick[int32](c.World, -5, 0, 5)
		result := c.commitText(`change_job {job_id: %q, change {slurm {nice: %d}}}`, job.Id, nice)
		got := slurm.Nice(c.State().Job(job.Id).Spec)
		if result.Fault == nil && got != nice {
			c.Failf("job %s has the nice value %d, want %d", job.Id, got, nice)
		}
		return
	}
	result := c.commitText(`change_job {job_id: %q, change {slurm {step_error: "no image"}}}`, job.Id)
	c.FailOnError(fault.Of(result.Fault))
	if c.State().Job(job.Id).SlurmStepError == "" {
		c.Failf("job %s has not recorded its step error", job.Id)
	}
}
