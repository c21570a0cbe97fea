package controller

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

// TestBacklogBucketKeepsJobsInOrder adds and removes jobs at random. The bucket must keep its
// jobs in order and correctly count the jobs between any two.
func TestBacklogBucketKeepsJobsInOrder(t *testing.T) {
	const limit = 3 * maxJobsPerChunk
	jobs := make([]*pb.Job, limit)
	for i := range jobs {
		jobs[i] = &pb.Job{SubmitIndex: uint64(i)}
	}
	rapid.Check(t, func(t *rapid.T) {
		var l jobBucket[int]
		in := make([]bool, limit)
		for range rapid.IntRange(0, 5).Draw(t, "runs") {
			first, step := rapid.IntRange(0, limit).Draw(t, "first"), rapid.SampledFrom([]int{1, limit - 1, 7}).Draw(t, "step")
			for n := range rapid.IntRange(0, limit).Draw(t, "count") {
				i := (first + n*step) % limit
				if in[i] = !in[i]; in[i] {
					l.add(jobs[i])
				} else {
					l.remove(jobs[i])
				}
			}
		}
		after, before := rapid.IntRange(0, limit-1).Draw(t, "after"), rapid.IntRange(0, limit-1).Draw(t, "before")
		var want []*pb.Job
		downstream, between := 0, 0
		for i, j := range jobs {
			if !in[i] {
				continue
			}
			if want = append(want, j); i > after {
				downstream++
			}
			if i > after && i < before {
				between++
			}
		}
		if got := slices.Collect(l.all); !slices.Equal(got, want) {
			t.Fatalf("jobBucket.all returned %d jobs, want %d jobs in submit order", len(got), len(want))
		}
		if a, b := l.countBetween(jobs[after], nil), l.countBetween(jobs[after], jobs[before]); a != downstream || b != between {
			t.Fatalf("countBetween() = %d to the end and %d between two jobs, want %d and %d", a, b, downstream, between)
		}
	})
}

// TestJobsWithSameSchedulingFieldsShareBacklogBucket checks that two jobs share a backlog bucket
// only if they differ solely in fields that the scheduler ignores.
func TestJobsWithSameSchedulingFieldsShareBacklogBucket(t *testing.T) {
	job := func(at uint64) *pb.Job {
		return &pb.Job{SubmitIndex: at, User: "u", Spec: &pb.JobSpec{Name: "run-1", Roles: []*pb.RoleSpec{{Count: 1, Resources: &pb.Resources{Gpus: 1}}}}}
	}
	for name, c := range map[string]struct {
		change func(j *pb.Job)
		shares bool
	}{
		"command":  {func(j *pb.Job) { j.Spec.Roles[0].Command = []string{"--lr", "1"} }, true},
		"number":   {func(j *pb.Job) { j.Spec.Name = "run-2" }, true},
		"name":     {func(j *pb.Job) { j.Spec.Name = "other-1" }, false}, // Run time prediction depends on the name.
		"GPUs":     {func(j *pb.Job) { j.Spec.Roles[0].Resources.Gpus = 2 }, false},
		"priority": {func(j *pb.Job) { j.Spec.Priority = 9 }, false},
		"user":     {func(j *pb.Job) { j.User = "v" }, false},
		"array":    {func(j *pb.Job) { j.Parent = "a-1" }, false},
		"held":     {func(j *pb.Job) { j.Held = true }, false},
		"blocked":  {func(j *pb.Job) { j.BlockedBy = []string{"a-1"} }, false},
	} {
		var b backlog[int]
		other := job(2)
		c.change(other)
		if shares := b.add(job(1)) == b.add(other); shares != c.shares {
			t.Errorf("jobs that differ in %s share a backlog bucket: %t, want %t", name, shares, c.shares)
		}
	}
}
