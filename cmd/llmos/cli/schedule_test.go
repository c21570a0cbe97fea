package cli

import (
	"context"
	"strings"
	"testing"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/clustercmd"
	"llmos/cmd/llmos/cli/inspectcmd"
	"llmos/cmd/llmos/cli/runcmd"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/usagereport"
	"llmos/test/harness/clitest"
)

// The following methods implement the scheduling RPCs of fakeServer.

func (s *fakeServer) SetQueues(_ context.Context, r *pb.SetQueuesRequest) (*pb.SetQueuesResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queues = append(s.queues, r)
	return &pb.SetQueuesResponse{Index: 9}, nil
}

func (s *fakeServer) ListQueues(context.Context, *pb.ListQueuesRequest) (*pb.ListQueuesResponse, error) {
	queues := exampleQueues()
	for _, v := range queues {
		v.Effective = &pb.EffectiveQueueRules{Network: pb.NetworkReach_NETWORK_REACH_ALL}
	}
	return &pb.ListQueuesResponse{Queues: queues}, nil
}

func (s *fakeServer) ListUsage(context.Context, *pb.ListUsageRequest) (*pb.ListUsageResponse, error) {
	return &pb.ListUsageResponse{Days: exampleUsageDays()}, nil
}

func (s *fakeServer) DrainNode(_ context.Context, r *pb.DrainNodeRequest) (*pb.DrainNodeResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drained = append(s.drained, r)
	return &pb.DrainNodeResponse{}, nil
}

func (s *fakeServer) GetSchedulerConfig(context.Context, *pb.GetSchedulerConfigRequest) (*pb.SchedulerConfig, error) {
	return &pb.SchedulerConfig{Backfill: "none", ModifyIndex: 5}, nil
}

func (s *fakeServer) SetSchedulerConfig(_ context.Context, r *pb.SetSchedulerConfigRequest) (*pb.SetSchedulerConfigResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.config = r.Config
	return &pb.SetSchedulerConfigResponse{Index: 9}, nil
}

func (s *fakeServer) CreateReservation(_ context.Context, r *pb.CreateReservationRequest) (*pb.CreateReservationResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved = append(s.reserved, r.Reservation)
	return &pb.CreateReservationResponse{Index: 9}, nil
}

func (s *fakeServer) ListReservations(context.Context, *pb.ListReservationsRequest) (*pb.ListReservationsResponse, error) {
	return &pb.ListReservationsResponse{Reservations: exampleReservations()}, nil
}

func (s *fakeServer) RemoveReservation(_ context.Context, r *pb.RemoveReservationRequest) (*pb.RemoveReservationResponse, error) {
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no reservation %q", r.Name)
}

func (s *fakeServer) PlanJob(_ context.Context, r *pb.PlanJobRequest) (*pb.PlanJobResponse, error) {
	if r.Spec.Queue == "gone" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no queue gone").At("queue", 0)
	}
	return examplePlan(), nil
}

func exampleQueues() []*pb.QueueView {
	gpu := func(nominal, borrow int64) []*pb.QuotaLimit {
		return []*pb.QuotaLimit{{Resource: "gpu", Nominal: nominal, Borrow: borrow, Lend: -1}}
	}
	return []*pb.QueueView{
		{Queue: &pb.Queue{Name: "a-team", Weight: 1}, Running: 1, Share: 0.031, FairShare: 0.25},
		{Queue: &pb.Queue{Name: "a", Weight: 30, Limits: append(gpu(16_000, -1), &pb.QuotaLimit{Resource: "memory", Nominal: 2 << 40, Borrow: 0}), RunningMax: 20},
			Running: 4, Pending: 120, Share: 0.375, FairShare: 0.5, PastUsage: 1234.5, Used: []*pb.QuotaLimit{{Resource: "gpu", Nominal: 12_500}, {Resource: "memory", Nominal: 1 << 40}}},
		{Queue: &pb.Queue{Name: "a/b", Parent: "a", Weight: 1, Limits: gpu(8000, 4000), PendingMax: 1000}, Running: 4, Pending: 120, Share: 0.375, FairShare: 0.5, PastUsage: 0.01,
			Used: []*pb.QuotaLimit{{Resource: "gpu", Nominal: 12_000}}},
		{Queue: &pb.Queue{Name: "default", Weight: 1}, FairShare: 0.25},
	}
}

func exampleUsageDays() []*pb.UsageDay {
	const hour = int64(1000 * 3_600_000)
	return []*pb.UsageDay{
		{Day: 20_000, Queue: "a/b", User: "ann", GpuMilliMs: 12 * hour, CpuMilliMs: 30 * hour, Jobs: 3,
			GpuModels: []*pb.GpuModelUsage{{AllocatedMilliMs: 12 * hour}}},
		{Day: 20_001, Queue: "a/b", User: "ann", GpuMilliMs: 8 * hour, Jobs: 1,
			GpuModels: []*pb.GpuModelUsage{{AllocatedMilliMs: 8 * hour}}},
		{Day: 20_001, Queue: "default", User: "bob", GpuMilliMs: 25 * hour / 2, CpuMilliMs: hour / 100, Jobs: 40,
			GpuModels: []*pb.GpuModelUsage{{AllocatedMilliMs: 25 * hour / 2}}},
	}
}

func exampleReservations() []*pb.Reservation {
	at := func(d time.Duration) int64 { return clitest.FixedNow.Add(d).UnixMilli() }
	return []*pb.Reservation{
		{Name: "done", StartMs: at(-3 * time.Hour), EndMs: at(-time.Hour), Gpus: 1},
		{Name: "demo", StartMs: at(-time.Hour), EndMs: at(time.Hour), Gpus: 32, Queue: "vision", Reason: "the board comes",
			Where: &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: "gpu_model", Values: []string{"H100-80GB"}}}}},
		{Name: "friday", StartMs: at(50 * time.Hour), EndMs: at(54 * time.Hour), Nodes: 4},
		{Name: "cooling", Kind: pb.ReservationKind_RESERVATION_KIND_MAINTENANCE, StartMs: at(9000 * time.Hour), EndMs: at(9001 * time.Hour), NodeIds: []string{"n-a", "n-z"}},
	}
}

func examplePlan() *pb.PlanJobResponse {
	p := &pb.PlanJobResponse{StartsNow: true, Evicts: []string{"low-1", "low-2"}}
	for _, at := range []struct{ node, role, devices string }{{"gpu-1", "ps", ""}, {"gpu-1", "worker", "GPU-1"}, {"gpu-1", "worker", "GPU-2"}, {"gpu-2", "worker", "GPU-3 GPU-4"}, {"gpu-1", "worker", "GPU-5"}} {
		p.Tasks = append(p.Tasks, &pb.PlannedTask{NodeId: "n-" + at.node, NodeName: at.node, Role: at.role, DeviceIds: strings.Fields(at.devices)})
	}
	return p
}

// exampleJobsOfAllKinds returns a job list that includes array jobs, cron jobs and elastic jobs.
func exampleJobsOfAllKinds() *pb.ListJobsResponse {
	array := clitest.JobView("sweep-1", pb.JobState_JOB_STATE_RUNNING, 0, 60)
	array.Job.Spec = &pb.JobSpec{Queue: "a/b", Array: &pb.ArraySpec{Count: 100, Parallel: 2}, Roles: array.Job.Spec.Roles}
	array.Job.Spec.Roles[0].Count = 1
	array.Job.Copies, array.Job.CopiesUnfinished, array.Job.CopiesFailed = 100, 61, 2
	jobs := []*pb.JobView{array}
	for i, s := range []pb.JobState{pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_PENDING} {
		c := clitest.JobView("sweep-1_"+string(rune('0'+i)), s, 1, 60)
		c.Job.Parent = "sweep-1"
		jobs = append(jobs, c)
	}
	cron := clitest.JobView("nightly-1", pb.JobState_JOB_STATE_SCHEDULED, 1, 90_000)
	cron.Job.Spec = &pb.JobSpec{Cron: &pb.CronSpec{Schedule: "0 3 * * *", TimeZone: "Europe/Berlin"}, Roles: cron.Job.Spec.Roles}
	cron.Job.Copies, cron.Job.CopiesUnfinished, cron.ExpectedStartMs = 7, 1, clitest.FixedNow.Add(14*time.Hour).UnixMilli()
	made := clitest.JobView("nightly-1_6", pb.JobState_JOB_STATE_RUNNING, 1, 30)
	made.Job.Parent, made.ExpectedEndMs = "nightly-1", clitest.FixedNow.Add(40*time.Minute).UnixMilli()
	small := clitest.JobView("elastic-1", pb.JobState_JOB_STATE_RUNNING, 4, 20)
	small.Job.Spec.Roles[0].Count, small.Job.Spec.Roles[0].CountMin, small.Attempt = 8, 2, &pb.Attempt{Counts: []int32{4}}
	pending := clitest.JobView("elastic-2", pb.JobState_JOB_STATE_PENDING, 0, 10)
	pending.Job.Spec.Roles[0].Count, pending.Job.Spec.Roles[0].CountMin = 8, 2
	pending.WaitingReason, pending.ExpectedStartMs = "needs 2 GPUs; none is free", clitest.FixedNow.Add(90*time.Minute).UnixMilli()
	return &pb.ListJobsResponse{Jobs: append(jobs, cron, made, small, pending)}
}

// TestSchedulingTablesMatchGoldenFile checks the output for queues, usage, reservations, plans and
// jobs.
func TestSchedulingTablesMatchGoldenFile(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	part := func(name string, show func()) {
		a.Printf("--- %s\n", name)
		show()
	}
	part("queue ls", func() { a.PrintTable(clustercmd.QueueTable(exampleQueues(), false)) })
	part("queue ls --stale", func() { a.PrintTable(clustercmd.QueueTable(exampleQueues(), true)) })
	part("queue usage", func() {
		clustercmd.ShowQueueUsage(a, exampleUsageDays(), usagereport.Layout{By: []string{"queue", "user"}})
	})
	part("reserve ls", func() { clustercmd.ShowReservations(a, exampleReservations(), map[string]string{"n-a": "gpu-1"}) })
	part("config get", func() {
		clustercmd.ShowSchedulerSettings(a, &pb.SchedulerConfig{Backfill: "none", HoldAfterMs: 90_000, ElasticEveryMs: -1, NoPreempt: true},
			nil)
	})
	part("plan", func() {
		runcmd.ShowPlan(a, &pb.JobSpec{Name: "train"}, examplePlan(), "the virtual environment /home/me/venv, active here, goes along")
	})
	part("plan, waits", func() {
		runcmd.ShowPlan(a, &pb.JobSpec{GenerateName: "train", Array: &pb.ArraySpec{Count: 3}}, &pb.PlanJobResponse{Explanation: &pb.Explanation{Reason: "needs 8 GPUs at once; 6 are free",
			Remedy: "it starts when first-1 ends", WouldStart: []string{"with 6 GPUs"}, ExpectedStartMs: clitest.FixedNow.Add(140 * time.Minute).UnixMilli(), Details: []string{"gpu-1: 6 of 8 free"}}}, "")
	})
	part("ps", func() { inspectcmd.ShowJobs(a, exampleJobsOfAllKinds(), nil, false, false) })
	part("ps --copies", func() { inspectcmd.ShowJobs(a, exampleJobsOfAllKinds(), nil, false, true) })
	nodes := clitest.ExampleNodes()
	nodes.Nodes[0].Node.Drain = &pb.Drain{SinceMs: clitest.FixedNow.UnixMilli(), StopAtMs: clitest.FixedNow.Add(time.Hour).UnixMilli(), Reason: "new fan", User: "ann"}
	nodes.Nodes[1].Node.Drain = &pb.Drain{SinceMs: clitest.FixedNow.Add(-48 * time.Hour).UnixMilli()}
	nodes.Nodes[0].Node.Labels = map[string]string{"zone": "a", "rack": "r7"}
	part("nodes", func() { clustercmd.ShowNodes(a, nodes, false) })
	clitest.CheckGolden(t, "schedule.golden", out.String())
}

// TestSchedulingCommandsSendExpectedRequests runs the scheduling commands against a fakeServer and
// checks their output, exit codes and requests.
func TestSchedulingCommandsSendExpectedRequests(t *testing.T) {
	s := &fakeServer{}
	a, out, errOut, _ := startFakeServer(t, s)
	a.In = strings.NewReader("queues:\n  - name: a\n    children: [{name: b}]\n")
	for _, c := range []struct {
		line string
		code int
		out  string
		err  string
	}{
		{"queue apply --prune -", 0, "applied 2 queues, removed a-team\n", ""},
		{"queue ls", 0, "a-team", ""},
		{"queue ls -o json", 0, `"fair_share":0.5`, ""},
		{"queue rm a-team a/b", 0, "removed a-team and a/b\n", ""},
		{"queue usage", 0, "a/b", "UTC"},
		{"queue usage -o json", 0, `"gpu_milli_ms"`, ""},
		{"drain gpu-1 --stop-after 10m --reason fan", 0, "gpu-1 no longer accepts new tasks; tasks that are still running after 10m will be stopped", ""},
		{"drain gpu-1 --now", 0, "are being stopped and rescheduled", ""},
		{"drain gpu-1 --undo", 0, "gpu-1 accepts new tasks again", ""},
		{"config get backfill", 0, "none\n", ""},
		{"config set backfill=none", 0, "no changes\n", ""},
		{"config set elastic_every=off backfill=default", 0, "scheduler.backfill changed to easy (was none)\nscheduler.elastic_every changed to off (was 1m)\n", ""},
		{"reserve x --for 2h --node gpu-1,gpu-2 --maintenance", 0, "created reservation x: gpu-1 and gpu-2 from ", ""},
		{"reserve ls", 0, "cooling", ""},
		{"reserve rm x", clibase.ExitNotFound, "", "there is no reservation"},
		{"plan -- true", 0, "true would start now: 5 tasks on 2 nodes\n", "preview only: the job was not submitted"},
		{"plan --queue gone -- true", clibase.ExitNotFound, "", "llmos: --queue: there is no queue gone"},
		{"plan -o json -- true", 0, `"starts_now":true`, ""},
	} {
		out.Reset()
		errOut.Reset()
		strip := strings.NewReplacer(": ", ":", " ,", ",")
		code := run(t.Context(), a, strings.Fields(c.line))
		if code != c.code || !strings.Contains(strip.Replace(out.String()), strip.Replace(c.out)) || !strings.Contains(errOut.String(), c.err) || c.err == "" && errOut.Len() > 0 {
			t.Errorf("llmos %s: exit code %d, stdout %q, stderr %q; want code %d, stdout with %q and stderr with %q",
				c.line, code, out, errOut, c.code, c.out, c.err)
		}
	}
	if got := s.queues[0]; len(got.Queues) != 2 || got.Queues[1].Name != "a/b" || strings.Join(got.Remove, " ") != "a-team" {
		t.Errorf("the SetQueues request is %v, want 2 queues that end with a/b, and the removal of a-team", got)
	}
	if s.drained[0].StopAfterMs != 600_000 || s.drained[0].Reason != "fan" || s.drained[1].StopAfterMs != -1 || !s.drained[2].Undo {
		t.Errorf("the DrainNode requests are %v, want a 10m drain for \"fan\", a drain without a deadline and an undo", s.drained)
	}
	if s.config.ElasticEveryMs != -1 || s.config.Backfill != "" || s.config.ModifyIndex != 5 {
		t.Errorf("the saved scheduler config is %v, want ElasticEveryMs -1, the default backfill and ModifyIndex 5", s.config)
	}
	if r := s.reserved[0]; r.EndMs-r.StartMs != 7_200_000 || len(r.NodeIds) != 2 || r.Kind != pb.ReservationKind_RESERVATION_KIND_MAINTENANCE {
		t.Errorf("the requested reservation is %v, want 2 hours of maintenance on 2 nodes", r)
	}
}

func TestTimesAreFormattedInLocalZone(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	for want, at := range map[string]time.Time{"13:30": clitest.FixedNow.Add(90 * time.Minute), "Mar 2 12:00": clitest.FixedNow.Add(24 * time.Hour), "2027-03-01 12:00": clitest.FixedNow.AddDate(1, 0, 0)} {
		if got := a.FormatLocalTime(at.UnixMilli()); got != want {
			t.Errorf("formatLocalTime(%v) = %s, want %s", at, got, want)
		}
	}
}
