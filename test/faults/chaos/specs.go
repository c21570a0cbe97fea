package main

import (
	"math/rand/v2"
	"strconv"

	pb "llmos/proto/llmos/v1"
)

// leafQueues lists the queues that jobs use in addition to "default", which has no limits. Lending
// limits and weights change during a run. Nominal quotas and borrowing limits do not, so their sum
// always bounds a queue's usage.
var leafQueues = []string{"team/red", "team/blue", "team/green"}

// queueTree returns all queues, with limits in thousandths of a GPU. lend and weight apply to
// team/red.
func queueTree(lend int64, weight int32) []*pb.Queue {
	limited := func(name, parent string, weight int32, nominal, borrow, lend int64) *pb.Queue {
		return &pb.Queue{Name: name, Parent: parent, Weight: weight,
			Limits: []*pb.QuotaLimit{{Resource: "gpu", Nominal: nominal, Borrow: borrow, Lend: lend}}}
	}
	return []*pb.Queue{
		limited("team", "", 2, 10_000, 1000, -1),
		limited("team/red", "team", weight, 4000, 4000, lend),
		limited("team/blue", "team", 1, 4000, 2000, -1),
		limited("team/green", "team", 1, 2000, 3000, -1),
	}
}

// Scheduler settings. The intervals are short so that every mechanism triggers during a run.
const (
	holdAfterMS    = 500
	claimMS        = 4000
	repairMS       = 3000
	elasticEveryMS = 700
	maxGangSize    = 4 // GPUs of the largest job; every queue can fit that job by borrowing
)

// randomPolicy returns a random scheduler policy under which every job that fits eventually starts.
func randomPolicy(rng *rand.Rand) *pb.SchedulerConfig {
	return &pb.SchedulerConfig{Order: []string{"fair", "fair", "fifo", "las"}[rng.IntN(4)],
		Backfill:    []string{"easy", "conservative", "none"}[rng.IntN(3)],
		HoldAfterMs: holdAfterMS, MinRunMs: 1, RestartMs: 200, ElasticEveryMs: elasticEveryMS, ClaimMs: claimMS, AvoidMs: 500}
}

// taskParams holds a job's task count, GPUs per task, run time and exit code.
type taskParams struct {
	world, gpus  int32
	millis, code int
}

// randomSpec returns a random job. Most jobs are one short task. The others are gangs, long jobs,
// failing jobs, elastic jobs, arrays, non-preemptible jobs, or jobs that depend on the client's
// previous job.
func (w *workload) randomSpec(rng *rand.Rand, before string) *pb.JobSpec {
	s := taskParams{world: 1, gpus: int32(rng.IntN(2)), millis: 20 + rng.IntN(200)}
	job := &pb.JobSpec{GenerateName: "chaos", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: int32(10 + 20*rng.IntN(5)),
		Retries: int32(rng.IntN(2)), LostAfterMs: lostAfterMS, RepairMs: repairMS}
	if i := rng.IntN(2 * len(leafQueues)); i < len(leafQueues) {
		job.Queue = leafQueues[i]
	}
	countMin := int32(0)
	switch rng.IntN(14) {
	case 0, 1, 2:
		s.world, s.millis, s.gpus = int32(2+rng.IntN(maxGangSize-1)), 100+rng.IntN(900), 1
	case 3, 4:
		s.millis, s.gpus, job.Priority = 1000+rng.IntN(2000), 1, 10
	case 5:
		s.code = 7
	case 6:
		s.world, s.gpus, countMin, s.millis, job.Priority = maxGangSize, 1, 1, 800+rng.IntN(1500), 10
	case 7:
		job.Array = &pb.ArraySpec{Count: int32(2 + rng.IntN(5)), Parallel: int32(1 + rng.IntN(2))}
	case 8, 9, 10:
		if before != "" {
			job.After = []*pb.Dependency{{Job: before, Kind: pb.DependencyKind(1 + rng.IntN(3))}}
		}
	case 11:
		job.NoPreempt, s.gpus, s.millis, job.Priority = true, 1, 500+rng.IntN(1000), 10
	}
	job.Roles = w.roleSpecs(s)
	job.Roles[0].CountMin = countMin
	return job
}

func (w *workload) roleSpecs(s taskParams, more ...string) []*pb.RoleSpec {
	return []*pb.RoleSpec{{Name: "worker", Count: s.world,
		Command:   append([]string{w.self, "task", w.dir, strconv.Itoa(s.millis), strconv.Itoa(s.code)}, more...),
		Resources: &pb.Resources{CpuMilli: 50, MemoryBytes: taskMemory, Gpus: s.gpus}, GraceMs: 1000}}
}

// taskMemory is the memory limit of an ordinary task.
const taskMemory = 32 << 20

// hogSpec returns a job that consumes the given number of bytes of "memory" or "disk" on a node.
func (w *workload) hogSpec(node, what string, bytes int) *pb.JobSpec {
	job := &pb.JobSpec{GenerateName: "hog", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 100, LostAfterMs: lostAfterMS,
		Roles: w.roleSpecs(taskParams{world: 1, millis: 500}, what, strconv.Itoa(bytes))}
	job.Placement = &pb.PlacementSpec{Where: &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: "node", Values: []string{node}}}}}
	job.Roles[0].Resources.MemoryBytes = 0
	return job
}

// gangSpec returns a gang of the maximum size.
func (w *workload) gangSpec() *pb.JobSpec {
	return &pb.JobSpec{GenerateName: "gang", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 100, LostAfterMs: lostAfterMS,
		Roles: w.roleSpecs(taskParams{world: maxGangSize, gpus: 1, millis: 100})}
}
