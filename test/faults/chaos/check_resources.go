package main

import (
	"fmt"
	"sort"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// checkResourceFaults verifies the handling of full disks, memory exhaustion and agent restarts. A
// job that overuses a resource must fail with the expected reason, and no other job may fail unless
// its program does. Every task must be in the same cgroup hierarchies, so that all limits apply.
func (c *checker) checkResourceFaults(jobs map[string]*pb.JobView, lines []journalEntry) (out []string) {
	byRequest := map[string]*pb.Job{}
	for _, view := range jobs {
		if view.Job.Parent == "" {
			byRequest[view.Job.RequestId] = view.Job
		}
	}
	guilty := map[string]bool{}
	for _, o := range c.load.history {
		job := byRequest[o.request]
		if o.kind != "submit" || o.wantFailure == "" || job == nil {
			continue
		}
		guilty[job.Id] = true
		if job.State != pb.JobState_JOB_STATE_FAILED || !strings.Contains(job.Reason, o.wantFailure) {
			out = append(out, fmt.Sprintf("job %s is %v with reason %q, want it failed with %q", job.Id, job.State, job.Reason, o.wantFailure))
		}
	}
	for id, view := range jobs {
		if command := view.Job.Spec.GetRoles()[0].Command; view.Job.State == pb.JobState_JOB_STATE_FAILED && !guilty[id] && len(command) == 5 && command[4] == "0" {
			out = append(out, fmt.Sprintf("job %s failed although its command exits with code 0, want no failure: %s", id, view.Job.Reason))
		}
	}
	held := ""
	for _, l := range lines {
		if _, groups, found := strings.Cut(l.extra, "groups="); l.kind == "start" && found {
			if held == "" {
				held = groups
			}
			if held != groups {
				out = append(out, fmt.Sprintf("task %s was in the cgroups %q, want the first task's cgroups %q", l.attempt(), groups, held))
			}
		}
	}
	sort.Strings(out)
	return out
}
