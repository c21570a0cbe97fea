package cluster_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/test/cluster"
)

// allowImmediatePreemption configures the scheduler so that a job can be preempted as soon as it
// starts.
func allowImmediatePreemption(t *testing.T, c *cluster.Cluster) *pb.SchedulerConfig {
	t.Helper()
	config := &pb.SchedulerConfig{MinRunMs: 1, UsageHalfLifeMs: -1}
	if _, err := c.API(c.Leader()).SetSchedulerConfig(c.Context(), &pb.SetSchedulerConfigRequest{Config: config}); err != nil {
		t.Fatalf("SetSchedulerConfig() failed: %v", err)
	}
	return config
}

// failOverLeader kills the leader, waits for a new leader, and restarts the killed server.
func failOverLeader(c *cluster.Cluster) {
	killed := c.Leader()
	c.Kill(killed)
	c.Leader()
	killed.Start()
}

// frequentSnapshotTiming returns stableLeaderTiming with a snapshot every few entries, so that a
// restarted server restores from a snapshot.
func frequentSnapshotTiming() server.Timing {
	t := stableLeaderTiming()
	t.SnapshotThreshold, t.SnapshotInterval, t.TrailingLogs = 20, 50*time.Millisecond, 5
	t.UnreachableAfter = time.Hour // a reconnecting agent must not be marked unreachable
	return t
}

// eventMessages returns the messages of a job's events of the given kind.
func eventMessages(s *state.State, job, kind string) (out []string) {
	for _, e := range s.JobEvents(job) {
		if e.Kind == kind {
			out = append(out, e.Message)
		}
	}
	return out
}

// TestPreemptionSurvivesLeaderFailover kills the leader while a preempted job is stopping. The new
// leader must not preempt another job or give the freed capacity away. The urgent job gets the
// capacity, and the preempted job restarts after it.
func TestPreemptionSurvivesLeaderFailover(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(frequentSnapshotTiming()))
	allowImmediatePreemption(t, c)
	agent := c.Agent("node", 16, 4)
	session := agent.Connect()
	var low []string
	for _, name := range []string{"low1", "low2"} {
		spec := newJobSpec(name, 1, 1, 2)
		spec.Priority = 25
		id := submit(t, c, spec, "")
		session.Report(cluster.NewReport(session.AwaitAssignment(id, toRun).Task, running))
		low = append(low, id)
	}
	urgent := newJobSpec("urgent", 1, 1, 2)
	urgent.Priority = 75
	high := submit(t, c, urgent, "")
	s := waitForState(t, c, "a victim", func(s *state.State) bool {
		return slices.ContainsFunc(low, func(id string) bool { return len(eventMessages(s, id, "job.preempted")) > 0 })
	})
	victim, spared := low[0], low[1]
	if len(eventMessages(s, spared, "job.preempted")) > 0 {
		victim, spared = spared, victim
	}
	if claim := s.Job(high).Claim; claim.GetKind() != pb.ClaimKind_CLAIM_KIND_PREEMPT {
		t.Errorf("the urgent job has the claim %v, want CLAIM_KIND_PREEMPT", claim)
	}
	firstClaim := s.Job(high).Claim

	failOverLeader(c)
	session = agent.Connect(append(taskReports(s, victim, 1, running), taskReports(s, spared, 1, running)...)...)
	assignment := session.AwaitAssignment(victim, toStop)
	if claim := readState(t, c).Job(high).Claim; !proto.Equal(claim, firstClaim) {
		t.Errorf("the urgent job has the claim %v under the new leader, want %v as before", claim, firstClaim)
	}
	session.Report(cluster.NewReport(assignment.Task, stopped))
	assignment = session.AwaitAssignment(high, toRun)
	if got := assignment.Allocation.Devices; !proto.Equal(got[0], firstClaim.Slots[0].Devices[0]) || !proto.Equal(got[1], firstClaim.Slots[0].Devices[1]) {
		t.Errorf("the urgent job has the devices %v, want the claimed devices %v", got, firstClaim.Slots[0].Devices)
	}
	session.Report(cluster.NewReport(assignment.Task, running))
	session.Report(cluster.NewReport(assignment.Task, succeeded))
	assignment = session.AwaitAssignment(victim, toRun)
	session.Report(cluster.NewReport(assignment.Task, running))
	s = c.WaitSameState()
	if n, m := len(eventMessages(s, victim, "job.preempted")), len(eventMessages(s, spared, "job.preempted")); n != 1 || m != 0 {
		t.Errorf("the victim was preempted %d times and the other job %d times, want 1 and 0", n, m)
	}
	if j := s.Job(victim); j.Preemptions != 1 || j.Epoch != 2 {
		t.Errorf("the victim is %v, want 1 preemption and attempt 2", j)
	}
	if j := s.Job(spared); j.Preemptions != 0 || j.Epoch != 1 {
		t.Errorf("the other job is %v, want no preemption and attempt 1", j)
	}
	session.Report(cluster.NewReport(assignment.Task, succeeded))
	session.Report(taskReports(readState(t, c), spared, 1, succeeded)...)
	for range readState(t, c).ClaimedJobs() {
		t.Error("ClaimedJobs() returned a job after all jobs ended, want none")
	}
	checkLedgerEmpty(t, c.WaitSameState())
}

// schedulingState is the scheduling configuration and the recorded usage in a state.
type schedulingState struct {
	config       *pb.SchedulerConfig
	queues       []*pb.Queue
	reservations []*pb.Reservation
	usage        []*pb.UsageDay
}

func schedulingStateOf(s *state.State) schedulingState {
	return schedulingState{s.SchedulerConfig(), slices.Collect(s.Queues()), slices.Collect(s.Reservations()), slices.Collect(s.UsageDays(0))}
}

func checkSchedulingStatesEqual(t *testing.T, got, want schedulingState) {
	t.Helper()
	if !proto.Equal(got.config, want.config) {
		t.Errorf("the scheduler configuration is %v after the restart, want %v", got.config, want.config)
	}
	checkMessagesEqual(t, "queues", got.queues, want.queues)
	checkMessagesEqual(t, "reservations", got.reservations, want.reservations)
	checkMessagesEqual(t, "usage", got.usage, want.usage)
}

func checkMessagesEqual[M proto.Message](t *testing.T, what string, got, want []M) {
	t.Helper()
	if !slices.EqualFunc(got, want, func(a, b M) bool { return proto.Equal(a, b) }) {
		t.Errorf("the %s records are %v after the restart, want %v", what, got, want)
	}
}

// TestSchedulingStateSurvivesRestart restarts all servers while an array job and a dependency chain
// are half done. Queues, scheduler settings, reservations and usage must be unchanged. The array
// job and the chain must continue and run each job exactly once.
func TestSchedulingStateSurvivesRestart(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(frequentSnapshotTiming()))
	allowImmediatePreemption(t, c)
	api, ctx := c.API(c.Leader()), c.Context()
	queue := &pb.Queue{Name: "team", Weight: 3, Limits: []*pb.QuotaLimit{{Resource: "gpu", Nominal: 2000, Borrow: 1000, Lend: -1}}}
	if _, err := api.SetQueues(ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{queue}}); err != nil {
		t.Fatal(err)
	}
	agent := c.Agent("node", 16, 4)
	session := agent.Connect()
	start := time.Now().Add(30 * 24 * time.Hour).UnixMilli()
	if _, err := api.CreateReservation(ctx, &pb.CreateReservationRequest{Reservation: &pb.Reservation{Name: "later",
		Kind: pb.ReservationKind_RESERVATION_KIND_USE, StartMs: start, EndMs: start + 3_600_000, Gpus: 1}}); err != nil {
		t.Fatal(err)
	}
	sweep := newJobSpec("sweep", 1, 1, 1)
	sweep.Queue, sweep.Array = "team", &pb.ArraySpec{Count: 3, Parallel: 1}
	array := submit(t, c, sweep, "")
	first := submit(t, c, newJobSpec("first", 1, 1, 1), "")
	chained := func(name, on string) string {
		spec := newJobSpec(name, 1, 1, 1)
		spec.After = []*pb.Dependency{{Job: on}}
		return submit(t, c, spec, "")
	}
	second := chained("second", first)
	third := chained("third", second)
	finish := func(id string) {
		task := session.AwaitAssignment(id, toRun).Task
		session.Report(cluster.NewReport(task, running))
		session.Report(cluster.NewReport(task, succeeded))
	}
	finish(array + "_0")
	finish(first)
	for _, id := range []string{array + "_1", second} {
		session.Report(cluster.NewReport(session.AwaitAssignment(id, toRun).Task, running))
	}
	before := c.WaitSameState()
	session.Drop()
	for _, s := range c.Servers {
		_ = s.Stop()
	}
	for _, s := range c.Servers {
		s.Start()
	}
	after := readState(t, c)
	checkSchedulingStatesEqual(t, schedulingStateOf(after), schedulingStateOf(before))
	if a := after.Job(array); a.CopiesUnfinished != 2 || after.Job(array+"_2").State != pb.JobState_JOB_STATE_PENDING {
		t.Errorf("the array job is %v after the restart, want 2 unfinished indices with the last one pending", a)
	}
	if j := after.Job(third); !slices.Equal(j.BlockedBy, []string{second}) || j.Epoch != 0 {
		t.Errorf("the last job of the chain is %v after the restart, want it unstarted and blocked by the second job", j)
	}

	runningReports := append(taskReports(after, array+"_1", 1, running), taskReports(after, second, 1, running)...)
	session = agent.Connect(runningReports...)
	for _, r := range runningReports {
		r.State = succeeded
		session.Report(r)
	}
	finish(array + "_2")
	finish(third)
	s := waitForState(t, c, "the array's end", func(s *state.State) bool { return s.Job(array).FinishedMs != 0 })
	for _, id := range []string{array, array + "_0", array + "_1", array + "_2", first, second, third} {
		if j := s.Job(id); j.State != pb.JobState_JOB_STATE_SUCCEEDED || j.Epoch > 1 {
			t.Errorf("job %s is %v in attempt %d, want success without a second attempt", id, j.State, j.Epoch)
		}
	}
	checkLedgerEmpty(t, c.WaitSameState())
}

// TestUsageAccountingIsExactAcrossFailovers kills three leaders while jobs run and finish, and then
// restores every server from a snapshot. The daily usage must equal the resources allocated to the
// attempts from placement to end.
func TestUsageAccountingIsExactAcrossFailovers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(frequentSnapshotTiming()))
	agent := c.Agent("node", 16, 4)
	session := agent.Connect()
	long := submit(t, c, newJobSpec("long", 1, 2, 2), "")
	session.Report(cluster.NewReport(session.AwaitAssignment(long, toRun).Task, running))
	ids := []string{long}
	for _, name := range []string{"one", "two", "three"} {
		id := submit(t, c, newJobSpec(name, 1, 1, 1), "")
		ids = append(ids, id)
		session.Report(cluster.NewReport(session.AwaitAssignment(id, toRun).Task, running))
		s := readState(t, c)
		failOverLeader(c)
		session = agent.Connect(append(taskReports(s, long, 1, running), taskReports(s, id, 1, running)...)...)
		session.Report(taskReports(s, id, 1, succeeded)...)
		session.Report(taskReports(s, id, 1, succeeded)...) // a duplicate report must not be charged twice
	}
	session.Report(taskReports(readState(t, c), long, 1, succeeded)...)
	s := c.WaitSameState()
	checkUsageMatchesAttempts(t, s, ids)
	checkLedgerEmpty(t, s)
	session.Drop()
	for _, s := range c.Servers {
		_ = s.Stop()
	}
	for _, s := range c.Servers {
		s.Start()
	}
	c.Leader()
	after := c.WaitSameState()
	checkSchedulingStatesEqual(t, schedulingStateOf(after), schedulingStateOf(s))
}

// checkUsageMatchesAttempts compares the daily usage records with the attempts of the given single-task jobs.
func checkUsageMatchesAttempts(t *testing.T, s *state.State, ids []string) {
	t.Helper()
	var gpu, cpu, jobs int64
	for _, id := range ids {
		j, a := s.Job(id), s.Attempt(id, 1)
		if j.State != pb.JobState_JOB_STATE_SUCCEEDED || a.EndedMs <= a.PlacedMs {
			t.Errorf("job %s is %v with the attempt %v, want success and a positive duration", id, j.State, a)
		}
		r := j.Spec.Roles[0].Resources
		held := a.EndedMs - a.PlacedMs
		if want := held * 1000 * int64(r.Gpus); j.GpuMilliMs != want {
			t.Errorf("job %s was charged %d milli-GPU-milliseconds, want %d", id, j.GpuMilliMs, want)
		}
		gpu, cpu, jobs = gpu+held*1000*int64(r.Gpus), cpu+held*r.CpuMilli, jobs+1
	}
	for u := range s.UsageDays(0) {
		gpu, cpu, jobs = gpu-u.GpuMilliMs, cpu-u.CpuMilliMs, jobs-u.Jobs
	}
	if gpu != 0 || cpu != 0 || jobs != 0 {
		t.Errorf("the daily usage differs from the attempts by %d milli-GPU-milliseconds, %d millicore-milliseconds and %d jobs, want 0", gpu, cpu, jobs)
	}
}

// TestCronFiresOncePerDueTimeAcrossFailovers kills the leader between the runs of a cron job. Each
// run must have its own due time, and the due times must follow the schedule.
func TestCronFiresOncePerDueTimeAcrossFailovers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	spec := newJobSpec("tick", 1, 1, 0)
	spec.Cron = &pb.CronSpec{Schedule: "@every 1s", Overlap: pb.CronOverlap_CRON_OVERLAP_ALLOW}
	id := submit(t, c, spec, "")
	fired := func(n int) *state.State {
		return waitForState(t, c, "the cron job's runs", func(s *state.State) bool { return len(eventMessages(s, id, "cron.fired")) >= n })
	}
	fired(2)
	failOverLeader(c)
	fired(4)
	failOverLeader(c)
	s := fired(6)
	dues := map[string]bool{}
	for _, text := range eventMessages(s, id, "cron.fired") {
		_, due, found := strings.Cut(text, ", scheduled for ")
		if !found || dues[due] {
			t.Errorf("the cron event is %q, want a due time that no other run has", text)
		}
		dues[due] = true
	}
	if copies := int(s.Job(id).Copies); copies != len(dues) {
		t.Errorf("the cron job counts %d runs, want one for each of the %d due times", copies, len(dues))
	}
	made := 0
	for range s.Children(id) {
		made++
	}
	if made != len(dues) {
		t.Errorf("the cron job has %d child jobs, want one for each of the %d due times", made, len(dues))
	}
	if _, err := c.Client().StopJob(c.Context(), &pb.StopJobRequest{JobId: id}); err != nil {
		t.Fatal(err)
	}
	c.WaitSameState()
}
