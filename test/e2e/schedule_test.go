package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// TestUrgentJobPreemptsLowerPriorityJob also checks that the preempted job restarts after the
// urgent job ends.
func TestUrgentJobPreemptsLowerPriorityJob(t *testing.T) {
	c := startCluster(t, 1, 2, "2xH100-80GB")
	c.configureScheduler(func(cfg *pb.SchedulerConfig) { cfg.MinRunMs = 1 })
	low := c.newJobSpec("low", 2, 2)
	low.Priority = 25
	low.Roles[0].Command[2] = "echo begun; " + runUntilEndFile
	lowID := c.submit(low)
	c.waitForRunning(lowID)
	log := followLog(c.Ctx, t, c, lowID)
	wait.For(t, "a line of the followed log", log.hasLines)
	small := c.newJobSpec("small", 1, 1)
	smallID := c.submit(small) // this job also has a higher priority than low
	c.waitForRunning(smallID)
	view := c.WaitForJob(lowID, "the pending state", isPending)
	if view.Job.Preemptions != 1 || view.Job.RetriesLeft != low.Retries || !hasEvent(view, "job.preempted", smallID) {
		t.Errorf("the preempted job is %v with the events %v, want 1 preemption, no used retry and a job.preempted event", view.Job, view.Events)
	}
	c.finishJob("small")
	c.waitForSuccess(smallID)
	if v := c.waitForRunning(lowID); v.Job.Epoch != 2 {
		t.Errorf("the preempted job runs in attempt %d, want 2", v.Job.Epoch)
	}
	c.finishJob("low")
	c.waitForSuccess(lowID)
	if err := <-log.done; err != nil || !strings.Contains(log.stderr.String(), "attempt 1 was preempted for "+smallID) {
		t.Errorf("llmos logs -f ended with error %v and stderr %q, want no error and a note about the preemption", err, log.stderr.String())
	}
}

// TestQueueReclaimsOnlyQuotaItLent checks that a queue preempts only as many borrowing jobs as it
// needs to get its quota back.
func TestQueueReclaimsOnlyQuotaItLent(t *testing.T) {
	c := startCluster(t, 1, 2, "2xH100-80GB")
	c.configureScheduler(func(cfg *pb.SchedulerConfig) { cfg.MinRunMs = 1 })
	if _, err := c.api().SetQueues(c.Ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{gpuQueue("red", 2, -1), gpuQueue("blue", 2, -1)}}); err != nil {
		t.Fatal(err)
	}
	var blue []string
	for _, name := range []string{"blue1", "blue2", "blue3", "blue4"} {
		job := c.newJobSpec(name, 1, 1)
		job.Queue = "blue"
		blue = append(blue, c.submit(job))
	}
	for _, id := range blue {
		c.waitForRunning(id)
	}
	job := c.newJobSpec("red", 1, 2)
	job.Queue = "red"
	red := c.submit(job)
	c.waitForRunning(red)
	left, stopped := 0, 0
	for _, id := range blue {
		v := c.getJob(id)
		left += int(v.Job.Preemptions) ^ 1
		stopped += int(v.Job.Preemptions)
		if v.Job.Preemptions > 0 && !hasEvent(v, "job.preempted", "red") {
			t.Errorf("job %s has the events %v, want a job.preempted event that names the queue red", id, v.Events)
		}
	}
	if stopped != 2 || left != 2 {
		t.Errorf("%d jobs of queue blue were preempted, want 2", stopped)
	}
}

// TestElasticJobShrinksAndGrowsBack checks that an elastic job gives up tasks for another job and
// regains them when that job ends.
func TestElasticJobShrinksAndGrowsBack(t *testing.T) {
	c := startCluster(t, 1, 2, "2xH100-80GB")
	c.configureScheduler(func(cfg *pb.SchedulerConfig) { cfg.MinRunMs, cfg.ElasticEveryMs = 1, 500 })
	job := c.newJobSpec("elastic", 4, 1)
	job.Roles[0].CountMin = 1
	elastic := c.submit(job)
	size := func(n int) func(*pb.JobView) bool {
		return func(v *pb.JobView) bool { return isRunning(v) && len(v.Tasks) == n && v.Attempt.WorldSize == int32(n) }
	}
	c.WaitForJob(elastic, "4 running tasks", size(4))
	fixed := c.submit(c.newJobSpec("fixed", 1, 2))
	c.waitForRunning(fixed)
	v := c.WaitForJob(elastic, "2 running tasks", size(2))
	if v.Job.Resizes == 0 || !hasEvent(v, "job.resized") {
		t.Errorf("the shrunk job is %v with the events %v, want a resize and a job.resized event", v.Job, v.Events)
	}
	c.finishJob("fixed")
	c.waitForSuccess(fixed)
	c.WaitForJob(elastic, "the growth to 4 running tasks", size(4))
	c.finishJob("elastic")
	c.waitForSuccess(elastic)
}

// TestBackfillDoesNotDelayBlockedGang checks that a job may start ahead of a blocked gang only if
// it will finish before the gang can start.
func TestBackfillDoesNotDelayBlockedGang(t *testing.T) {
	c := startCluster(t, 1, 2, "2xH100-80GB")
	c.configureScheduler(func(cfg *pb.SchedulerConfig) { cfg.HoldAfterMs = 1 })
	long := c.newJobSpec("long", 1, 2)
	long.TimeLimitMs, long.ExpectedMs = time.Hour.Milliseconds(), time.Hour.Milliseconds()
	longID := c.submit(long)
	c.waitForRunning(longID)
	wide := c.submit(c.newJobSpec("wide", 2, 2))
	c.waitForPendingReason(wide)
	endless := c.newJobSpec("endless", 1, 1)
	endless.TimeLimitMs, endless.ExpectedMs = 24*time.Hour.Milliseconds(), 24*time.Hour.Milliseconds()
	endlessID := c.submit(endless)
	short := c.newJobSpec("short", 1, 1)
	short.TimeLimitMs, short.ExpectedMs = time.Minute.Milliseconds(), time.Minute.Milliseconds()
	shortID := c.submit(short)
	c.waitForRunning(shortID)
	c.waitForPendingReason(endlessID)
	c.finishJob("short")
	c.finishJob("long")
	c.waitForSuccess(longID)
	c.waitForRunning(wide)
	if v := c.getJob(endlessID); !isPending(v) {
		t.Errorf("the job that would delay the blocked gang is %v, want a pending job", v.Job)
	}
}

// TestReservationKeepsNodeForReservedJobs checks that other jobs cannot use a reserved node, and
// that the reservation's job does not start before the reservation does.
func TestReservationKeepsNodeForReservedJobs(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "2xH100-80GB")
	start := time.Now().Add(6 * time.Second)
	if _, err := c.api().CreateReservation(c.Ctx, &pb.CreateReservationRequest{Reservation: &pb.Reservation{Name: "demo",
		Kind: pb.ReservationKind_RESERVATION_KIND_USE, StartMs: start.UnixMilli(), EndMs: start.Add(time.Hour).UnixMilli(), Nodes: 1}}); err != nil {
		t.Fatal(err)
	}
	booked := c.newJobSpec("booked", 1, 2)
	booked.Reservation = "demo"
	bookedID := c.submit(booked)
	long := func(name string) string {
		job := c.newJobSpec(name, 1, 2)
		job.ExpectedMs = time.Hour.Milliseconds()
		return c.submit(job)
	}
	first, second := long("first"), long("second")
	c.WaitForJob(first, "the start of either job without a reservation", func(*pb.JobView) bool { return isRunning(c.getJob(first)) || isRunning(c.getJob(second)) })
	v := c.waitForRunning(bookedID)
	if at := v.Job.StartedMs; at < start.UnixMilli() {
		t.Errorf("the job started %d ms before its reservation, want no early start", start.UnixMilli()-at)
	}
	if isRunning(c.getJob(first)) && isRunning(c.getJob(second)) {
		t.Error("both jobs without a reservation are running, want only one because a node is reserved")
	}
}

// TestArrayJobRespectsParallelLimit also checks that each child job receives its index, and that
// the array job finishes with its last child.
func TestArrayJobRespectsParallelLimit(t *testing.T) {
	c := startCluster(t, 1, 1, "4xH100-80GB")
	spec := c.newJobSpec("sweep", 1, 1)
	spec.Array = &pb.ArraySpec{Count: 5, Parallel: 2}
	spec.Roles[0].Command = []string{"sh", "-c", `echo "copy $LLMOS_ARRAY_INDEX of $LLMOS_ARRAY_COUNT"; ` + runUntilEndFile}
	id := c.submit(spec)
	c.waitForRunning(id + "_0")
	c.waitForRunning(id + "_1")
	c.waitForPendingReason(id + "_2")
	c.finishJob("sweep")
	v := c.waitForSuccess(id)
	if v.Job.Copies != 5 || v.Job.CopiesFailed != 0 || v.Job.CopiesUnfinished != 0 {
		t.Errorf("the array job is %v, want 5 indices that all succeeded", v.Job)
	}
	if s := runCLI(t, c, "logs", id+"_3"); s.stdout == "" || s.code != 0 {
		t.Errorf("llmos logs of index 3 returned %v, want exit code 0 and output", s)
	}
}

// TestDependenciesDelayOrCancelJobs checks that a job stays pending until its dependency is met,
// and is canceled if the dependency can never be met.
func TestDependenciesDelayOrCancelJobs(t *testing.T) {
	c := startCluster(t, 1, 1, "4xH100-80GB")
	first := c.submit(c.newJobSpec("first", 1, 1))
	fails := c.newJobSpec("fails", 1, 1)
	fails.Roles[0].Command = []string{"sh", "-c", runUntilEndFile + "; exit 3"}
	failing := c.submit(fails)
	after := func(name, on string, kind pb.DependencyKind) string {
		job := c.newJobSpec(name, 1, 1)
		job.After = []*pb.Dependency{{Job: on, Kind: kind}}
		c.finishJob(name)
		return c.submit(job)
	}
	ok := after("ok", "first", pb.DependencyKind_DEPENDENCY_KIND_OK)
	chained := after("chained", "ok", pb.DependencyKind_DEPENDENCY_KIND_OK)
	anyway := after("anyway", "fails", pb.DependencyKind_DEPENDENCY_KIND_ANY)
	cleanup := after("cleanup", "fails", pb.DependencyKind_DEPENDENCY_KIND_FAILED)
	never := after("never", "fails", pb.DependencyKind_DEPENDENCY_KIND_OK)
	c.waitForRunning(first)
	c.waitForRunning(failing)
	c.waitForPendingReason(ok)
	c.waitForPendingReason(never)
	c.finishJob("first")
	c.finishJob("fails")
	c.waitForSuccess(ok)
	c.waitForSuccess(chained)
	c.waitForSuccess(anyway)
	c.waitForSuccess(cleanup)
	v := c.WaitForJob(never, "the cancellation", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
	if v.Job.Reason == "" {
		t.Error("the cancelled job has no reason, want one")
	}
}

func TestCronJobFiresUntilStopped(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "4xH100-80GB")
	spec := c.newJobSpec("nightly", 1, 1)
	spec.Cron = &pb.CronSpec{Schedule: "@every 1s"}
	c.finishJob("nightly")
	id := c.submit(spec)
	c.WaitForJob(id, "two runs", func(v *pb.JobView) bool { return v.Job.Copies >= 2 })
	c.waitForSuccess(id + "_0")
	c.waitForSuccess(id + "_1")
	if _, err := c.API.StopJob(c.Ctx, &pb.StopJobRequest{JobId: id}); err != nil {
		t.Fatal(err)
	}
	c.WaitForJob(id, "the cancellation", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
}

// TestGangKeepsHealthyNodesAfterHostLoss checks that the slots on a gang's surviving hosts are
// reserved for its next attempt. Another job that could use them must stay pending.
func TestGangKeepsHealthyNodesAfterHostLoss(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 3, "2xH100-80GB")
	spec := c.newJobSpec("gang", 2, 2)
	spec.LostAfterMs = shortLostAfterMs
	gang := c.submit(spec)
	v := c.waitForRunning(gang)
	third := c.submit(c.newJobSpec("third", 1, 2))
	c.waitForRunning(third)
	greedy := c.submit(c.newJobSpec("greedy", 1, 2))
	c.waitForPendingReason(greedy)
	kept, lost := v.Tasks[0].NodeId, v.Tasks[1].NodeId
	agentOf(c, lost).KillHost()
	c.WaitForJob(gang, "a claim on the surviving node", func(v *pb.JobView) bool { return isPending(v) && v.Job.Claim != nil })
	c.waitForPendingReason(greedy)
	c.finishJob("third")
	c.waitForSuccess(third)
	v = c.waitForRunning(gang)
	if v.Job.Epoch != 2 || (v.Tasks[0].NodeId != kept && v.Tasks[1].NodeId != kept) {
		t.Errorf("the gang runs in attempt %d on %s and %s, want attempt 2 with a rank on the surviving node %s", v.Job.Epoch, v.Tasks[0].NodeId, v.Tasks[1].NodeId, kept)
	}
	if !isPending(c.getJob(greedy)) {
		t.Error("a later job started on the gang's reserved resources, want a pending job")
	}
}

func TestStopCommandListsAndStopsCronJobRuns(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "4xH100-80GB")
	spec := c.newJobSpec("nightly", 1, 1)
	spec.Cron = &pb.CronSpec{Schedule: "@every 1s"}
	id := c.submit(spec)
	c.WaitForJob(id, "one run", func(v *pb.JobView) bool { return v.Job.Copies >= 1 })
	run := id + "_0"
	c.waitForRunning(run)
	if out := mustRun(t, c, "stop", id); !strings.Contains(out, run) || c.getJob(run).Job.StopRequested {
		t.Errorf("llmos stop printed %q, want a mention of run %s and no stop request for that run", out, run)
	}
	mustRun(t, c, "stop", "--runs", id)
	c.WaitForJob(run, "the cancellation", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
}

func TestNodeTaskListCanSpanSeveralMessages(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	role := &pb.RoleSpec{Name: "main", Count: 30, Workdir: "/", Command: []string{"sh", "-c", `test ${#V11} = 60000`},
		Env: map[string]string{}, Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 32 << 20}}
	for i := range 12 {
		role.Env[fmt.Sprint("V", i)] = strings.Repeat("x", 60000)
	}
	c.waitForSuccess(c.submit(&pb.JobSpec{Name: "large", Roles: []*pb.RoleSpec{role}}))
}
