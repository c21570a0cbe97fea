package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// TestUrgentJobPreemptsLowerPriorityJob also checks that the preempted job restarts after the
// urgent job ends.
func TestUrgentJobPreemptsLowerPriorityJob(t *testing.T) {
	d := sit(t, 2, "2xH100-80GB")
	d.configure(func(c *pb.SchedulerConfig) { c.MinRunMs = 1 })
	low := d.job("low", 2, 2)
	low.Priority = 25
	low.Roles[0].Command[2] = "echo begun; " + untilTold
	lowID := d.submit(low)
	d.seeRunning(lowID)
	log := follow(d.ctx, t, d.c, lowID)
	waitFor(t, "a line of the followed log", log.heard)
	small := d.job("small", 1, 1)
	smallID := d.submit(small) // this job also has a higher priority than low
	d.seeRunning(smallID)
	view := d.see(lowID, "waiting again", pending)
	if view.Job.Preemptions != 1 || view.Job.RetriesLeft != low.Retries || !happened(view, "job.preempted", smallID) {
		t.Errorf("preempted job: %v, events %v", view.Job, view.Events)
	}
	d.end("small")
	d.seeDone(smallID)
	if v := d.seeRunning(lowID); v.Job.Epoch != 2 {
		t.Errorf("the preempted job runs in epoch %d", v.Job.Epoch)
	}
	d.end("low")
	d.seeDone(lowID)
	if err := <-log.done; err != nil || !strings.Contains(log.errs.String(), "attempt 1 was preempted for "+smallID) {
		t.Errorf("logs -f of the preempted job ended with %v and said %q", err, log.errs.String())
	}
}

// TestQueueReclaimsOnlyQuotaItLent checks that a queue preempts only as many borrowing jobs as it
// needs to get its quota back.
func TestQueueReclaimsOnlyQuotaItLent(t *testing.T) {
	d := sit(t, 2, "2xH100-80GB")
	d.configure(func(c *pb.SchedulerConfig) { c.MinRunMs = 1 })
	if _, err := d.api().SetQueues(d.ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{gpuQueue("red", 2, -1), gpuQueue("blue", 2, -1)}}); err != nil {
		t.Fatal(err)
	}
	var blue []string
	for _, name := range []string{"blue1", "blue2", "blue3", "blue4"} {
		job := d.job(name, 1, 1)
		job.Queue = "blue"
		blue = append(blue, d.submit(job))
	}
	for _, id := range blue {
		d.seeRunning(id)
	}
	job := d.job("red", 1, 2)
	job.Queue = "red"
	red := d.submit(job)
	d.seeRunning(red)
	left, stopped := 0, 0
	for _, id := range blue {
		v := d.view(id)
		left += int(v.Job.Preemptions) ^ 1
		stopped += int(v.Job.Preemptions)
		if v.Job.Preemptions > 0 && !happened(v, "job.preempted", "red") {
			t.Errorf("%s does not say for whom it was stopped: %v", id, v.Events)
		}
	}
	if stopped != 2 || left != 2 {
		t.Errorf("%d jobs of blue were stopped, 2 were needed", stopped)
	}
}

// TestElasticJobShrinksAndGrowsBack checks that an elastic job gives up tasks for another job and
// regains them when that job ends.
func TestElasticJobShrinksAndGrowsBack(t *testing.T) {
	d := sit(t, 2, "2xH100-80GB")
	d.configure(func(c *pb.SchedulerConfig) { c.MinRunMs, c.ElasticEveryMs = 1, 500 })
	job := d.job("elastic", 4, 1)
	job.Roles[0].CountMin = 1
	elastic := d.submit(job)
	size := func(n int) func(*pb.JobView) bool {
		return func(v *pb.JobView) bool { return running(v) && len(v.Tasks) == n && v.Attempt.WorldSize == int32(n) }
	}
	d.see(elastic, "running with 4", size(4))
	fixed := d.submit(d.job("fixed", 1, 2))
	d.seeRunning(fixed)
	v := d.see(elastic, "running with 2", size(2))
	if v.Job.Resizes == 0 || !happened(v, "job.resized") {
		t.Errorf("the shrunk job: %v, %v", v.Job, v.Events)
	}
	d.end("fixed")
	d.seeDone(fixed)
	d.see(elastic, "running with 4 again", size(4))
	d.end("elastic")
	d.seeDone(elastic)
}

// TestBackfillDoesNotDelayBlockedGang checks that a job may start ahead of a blocked gang only if
// it will finish before the gang can start.
func TestBackfillDoesNotDelayBlockedGang(t *testing.T) {
	d := sit(t, 2, "2xH100-80GB")
	d.configure(func(c *pb.SchedulerConfig) { c.HoldAfterMs = 1 })
	long := d.job("long", 1, 2)
	long.TimeLimitMs, long.ExpectedMs = time.Hour.Milliseconds(), time.Hour.Milliseconds()
	longID := d.submit(long)
	d.seeRunning(longID)
	wide := d.submit(d.job("wide", 2, 2))
	d.seeWaiting(wide)
	endless := d.job("endless", 1, 1)
	endless.TimeLimitMs, endless.ExpectedMs = 24*time.Hour.Milliseconds(), 24*time.Hour.Milliseconds()
	endlessID := d.submit(endless)
	short := d.job("short", 1, 1)
	short.TimeLimitMs, short.ExpectedMs = time.Minute.Milliseconds(), time.Minute.Milliseconds()
	shortID := d.submit(short)
	d.seeRunning(shortID)
	d.seeWaiting(endlessID)
	d.end("short")
	d.end("long")
	d.seeDone(longID)
	d.seeRunning(wide)
	if v := d.view(endlessID); !pending(v) {
		t.Errorf("a job that would have delayed the blocked gang runs: %v", v.Job)
	}
}

// TestReservationKeepsNodeForReservedJobs checks that other jobs cannot use a reserved node, and
// that the reservation's job does not start before the reservation does.
func TestReservationKeepsNodeForReservedJobs(t *testing.T) {
	slow(t)
	d := sit(t, 2, "2xH100-80GB")
	start := time.Now().Add(6 * time.Second)
	if _, err := d.api().CreateReservation(d.ctx, &pb.CreateReservationRequest{Reservation: &pb.Reservation{Name: "demo",
		Kind: pb.ReservationKind_RESERVATION_KIND_USE, StartMs: start.UnixMilli(), EndMs: start.Add(time.Hour).UnixMilli(), Nodes: 1}}); err != nil {
		t.Fatal(err)
	}
	booked := d.job("booked", 1, 2)
	booked.Reservation = "demo"
	bookedID := d.submit(booked)
	long := func(name string) string {
		job := d.job(name, 1, 2)
		job.ExpectedMs = time.Hour.Milliseconds()
		return d.submit(job)
	}
	first, second := long("first"), long("second")
	d.see(first, "or second running", func(*pb.JobView) bool { return running(d.view(first)) || running(d.view(second)) })
	v := d.seeRunning(bookedID)
	if at := v.Job.StartedMs; at < start.UnixMilli() {
		t.Errorf("the reserved job started %d ms before its time", start.UnixMilli()-at)
	}
	if running(d.view(first)) && running(d.view(second)) {
		t.Error("both other jobs run, though one node is reserved")
	}
}

// TestArrayJobRespectsParallelLimit also checks that each child job receives its index, and that
// the array job finishes with its last child.
func TestArrayJobRespectsParallelLimit(t *testing.T) {
	d := sit(t, 1, "4xH100-80GB")
	spec := d.job("sweep", 1, 1)
	spec.Array = &pb.ArraySpec{Count: 5, Parallel: 2}
	spec.Roles[0].Command = []string{"sh", "-c", `echo "copy $LLMOS_ARRAY_INDEX of $LLMOS_ARRAY_COUNT"; ` + untilTold}
	id := d.submit(spec)
	d.seeRunning(id + "_0")
	d.seeRunning(id + "_1")
	d.seeWaiting(id + "_2")
	d.end("sweep")
	v := d.seeDone(id)
	if v.Job.Copies != 5 || v.Job.CopiesFailed != 0 || v.Job.CopiesUnfinished != 0 {
		t.Errorf("the array: %v", v.Job)
	}
	if s := llmos(t, d.c, "logs", id+"_3"); s.out == "" || s.code != 0 {
		t.Errorf("log of copy 3: %q %s", s.out, s.err)
	}
}

// TestDependenciesDelayOrCancelJobs checks that a job stays pending until its dependency is met,
// and is canceled if the dependency can never be met.
func TestDependenciesDelayOrCancelJobs(t *testing.T) {
	d := sit(t, 1, "4xH100-80GB")
	first := d.submit(d.job("first", 1, 1))
	fails := d.job("fails", 1, 1)
	fails.Roles[0].Command = []string{"sh", "-c", untilTold + "; exit 3"}
	failing := d.submit(fails)
	after := func(name, on string, kind pb.DependencyKind) string {
		job := d.job(name, 1, 1)
		job.After = []*pb.Dependency{{Job: on, Kind: kind}}
		d.end(name)
		return d.submit(job)
	}
	ok := after("ok", "first", pb.DependencyKind_DEPENDENCY_KIND_OK)
	chained := after("chained", "ok", pb.DependencyKind_DEPENDENCY_KIND_OK)
	anyway := after("anyway", "fails", pb.DependencyKind_DEPENDENCY_KIND_ANY)
	cleanup := after("cleanup", "fails", pb.DependencyKind_DEPENDENCY_KIND_FAILED)
	never := after("never", "fails", pb.DependencyKind_DEPENDENCY_KIND_OK)
	d.seeRunning(first)
	d.seeRunning(failing)
	d.seeWaiting(ok)
	d.seeWaiting(never)
	d.end("first")
	d.end("fails")
	d.seeDone(ok)
	d.seeDone(chained)
	d.seeDone(anyway)
	d.seeDone(cleanup)
	v := d.see(never, "cancelled", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
	if v.Job.Reason == "" {
		t.Error("the cancelled job does not say why")
	}
}

func TestCronJobFiresUntilStopped(t *testing.T) {
	slow(t)
	d := sit(t, 1, "4xH100-80GB")
	spec := d.job("nightly", 1, 1)
	spec.Cron = &pb.CronSpec{Schedule: "@every 1s"}
	d.end("nightly")
	id := d.submit(spec)
	d.see(id, "fired twice", func(v *pb.JobView) bool { return v.Job.Copies >= 2 })
	d.seeDone(id + "_0")
	d.seeDone(id + "_1")
	if _, err := d.cl.StopJob(d.ctx, &pb.StopJobRequest{JobId: id}); err != nil {
		t.Fatal(err)
	}
	d.see(id, "stopped", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
}

// TestGangKeepsHealthyNodesAfterHostLoss checks that the slots on a gang's surviving hosts are
// reserved for its next attempt. Another job that could use them must stay pending.
func TestGangKeepsHealthyNodesAfterHostLoss(t *testing.T) {
	slow(t)
	d := sit(t, 3, "2xH100-80GB")
	spec := d.job("gang", 2, 2)
	spec.LostAfterMs = shortLostAfterMs
	gang := d.submit(spec)
	v := d.seeRunning(gang)
	third := d.submit(d.job("third", 1, 2))
	d.seeRunning(third)
	greedy := d.submit(d.job("greedy", 1, 2))
	d.seeWaiting(greedy)
	kept, lost := v.Tasks[0].NodeId, v.Tasks[1].NodeId
	agentOf(d.c, lost).KillHost()
	d.see(gang, "waiting for its repair", func(v *pb.JobView) bool { return pending(v) && v.Job.Claim != nil })
	d.seeWaiting(greedy)
	d.end("third")
	d.seeDone(third)
	v = d.seeRunning(gang)
	if v.Job.Epoch != 2 || (v.Tasks[0].NodeId != kept && v.Tasks[1].NodeId != kept) {
		t.Errorf("the repaired gang runs in epoch %d on %s and %s; %s had survived", v.Job.Epoch, v.Tasks[0].NodeId, v.Tasks[1].NodeId, kept)
	}
	if !pending(d.view(greedy)) {
		t.Error("a later job got the slots that were kept")
	}
}

func TestStopCommandListsAndStopsCronJobRuns(t *testing.T) {
	slow(t)
	d := sit(t, 1, "4xH100-80GB")
	spec := d.job("nightly", 1, 1)
	spec.Cron = &pb.CronSpec{Schedule: "@every 1s"}
	id := d.submit(spec)
	d.see(id, "fired", func(v *pb.JobView) bool { return v.Job.Copies >= 1 })
	run := id + "_0"
	d.seeRunning(run)
	if out := did(t, d.c, "stop", id); !strings.Contains(out, run) || d.view(run).Job.StopRequested {
		t.Errorf("stop must list run %s and leave it running; it printed %q", run, out)
	}
	did(t, d.c, "stop", "--runs", id)
	d.see(run, "cancelled", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
}

func TestNodeTaskListCanSpanSeveralMessages(t *testing.T) {
	slow(t)
	d := sit(t, 1, "none")
	role := &pb.RoleSpec{Name: "main", Count: 30, Workdir: "/", Command: []string{"sh", "-c", `test ${#V11} = 60000`},
		Env: map[string]string{}, Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 32 << 20}}
	for i := range 12 {
		role.Env[fmt.Sprint("V", i)] = strings.Repeat("x", 60000)
	}
	d.seeDone(d.submit(&pb.JobSpec{Name: "large", Roles: []*pb.RoleSpec{role}}))
}
