package api

import (
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	kindConflict = pb.ErrorKind_ERROR_KIND_CONFLICT
	kindDenied   = pb.ErrorKind_ERROR_KIND_DENIED
)

// checkError fails the test unless err has the given kind and contains words. Kind 0 expects no
// error.
func checkError(t *testing.T, action string, err error, kind pb.ErrorKind, words string) {
	t.Helper()
	if kind == 0 {
		if err != nil {
			t.Errorf("%s: the RPC returned %v, want success", action, err)
		}
		return
	}
	checkErrorKind(t, action, err, kind)
	if err != nil && !strings.Contains(fault.From(err).Error(), words) {
		t.Errorf("%s: the RPC returned the error %q, want it to contain %q", action, fault.From(err).Error(), words)
	}
}

func TestSetQueuesBuildsTreeAndRejectsInvalidChanges(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	set := func(action string, kind pb.ErrorKind, words string, remove []string, queues ...*pb.Queue) {
		t.Helper()
		_, err := api.SetQueues(testContext(t), &pb.SetQueuesRequest{Queues: queues, Remove: remove})
		checkError(t, action, err, kind, words)
	}
	a, ab := &pb.Queue{Name: "a", Weight: 2}, &pb.Queue{Name: "a/b", Parent: "a", Weight: 1}
	set("nothing", kindInvalid, "contains no queue changes", nil)
	set("no weight", kindInvalid, "queues[0].weight", nil, &pb.Queue{Name: "a"})
	set("an orphan", kindNotFound, "does not exist", nil, ab)
	set("a tree", 0, "", nil, a, ab, &pb.Queue{Name: "a-c", Weight: 1})
	set("what is not there", kindNotFound, "gone", []string{"gone"})
	set("a long name", kindLimit, "remove", []string{strings.Repeat("x", 300)})
	r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "k", User: "jane", Spec: func() *pb.JobSpec {
		s := simpleSpec("x", 1)
		s.Queue = "a/b"
		return s
	}()}}})
	set("a queue with jobs", kindConflict, "unfinished job", []string{"a/b"})
	bare, err := api.ListQueues(testContext(t), &pb.ListQueuesRequest{Stale: true})
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, v := range bare.Queues {
		names = append(names, v.Queue.Name)
		if want := v.Queue.Name == "a" || v.Queue.Name == "a/b"; (v.Pending == 1) != want {
			t.Errorf("queue %s has %d pending jobs, want 1 only in the queues a and a/b", v.Queue.Name, v.Pending)
		}
	}
	if got := strings.Join(names, " "); got != "a a/b a-c default" {
		t.Errorf("ListQueues() = %q, want \"a a/b a-c default\"", got)
	}
	full, err := api.ListQueues(testContext(t), &pb.ListQueuesRequest{})
	if err != nil || len(full.Queues) != 4 || full.Queues[0].Share != 0.5 {
		t.Errorf("ListQueues() from the leader = %v, %v; want 4 queues, the first with share 0.5", full, err)
	}
}

func TestReservationsCanBeCreatedListedAndRemoved(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.registerNode("n-000000000001", "gpu-1", "127.0.0.1:1", 4)
	r.registerNode("n-000000000002", "gpu-2", "127.0.0.1:2", 4)
	now := time.Now().UnixMilli()
	const hour = 3_600_000
	span := func(name string, change func(*pb.Reservation)) *pb.Reservation {
		x := &pb.Reservation{Name: name, StartMs: now + hour, EndMs: now + 2*hour, Nodes: 1}
		change(x)
		return x
	}
	for _, c := range []struct {
		words string
		kind  pb.ErrorKind
		r     *pb.Reservation
	}{
		{"", 0, span("later", func(x *pb.Reservation) { x.StartMs, x.EndMs = now+5*hour, now+6*hour })},
		{"", 0, span("soon", func(x *pb.Reservation) { x.Nodes, x.NodeIds = 0, []string{"gpu-2", "n-000000000002"} })},
		{"", 0, span("now", func(x *pb.Reservation) { x.StartMs = now - 1000 })},
		{"is in the past", kindInvalid, span("past", func(x *pb.Reservation) { x.StartMs = now - hour })},
		{"ends before it starts", kindInvalid, span("back", func(x *pb.Reservation) { x.EndMs = now })},
		{"invalid reservation name", kindInvalid, span("No!", func(*pb.Reservation) {})},
		{"does not specify what to reserve", kindInvalid, span("none", func(x *pb.Reservation) { x.Nodes = 0 })},
		{"combines node names, a node count or a GPU count", kindInvalid, span("both", func(x *pb.Reservation) { x.Gpus = 3 })},
		{"the cluster has 2", kindNoCapacity, span("many", func(x *pb.Reservation) { x.Nodes = 3 })},
		{"the cluster has 8", kindNoCapacity, span("gpus", func(x *pb.Reservation) { x.Nodes, x.Gpus = 0, 9 })},
		{`there is no node "gpu-9"`, kindNotFound, span("where", func(x *pb.Reservation) { x.Nodes, x.NodeIds = 0, []string{"gpu-9"} })},
		{`there is no queue "nlp"`, kindNotFound, span("queue", func(x *pb.Reservation) { x.Queue = "nlp" })},
		{"reservation later already exists", kindConflict, span("later", func(*pb.Reservation) {})},
		{"the reservation is missing", kindInvalid, nil},
	} {
		_, err := api.CreateReservation(testContext(t), &pb.CreateReservationRequest{Reservation: c.r})
		checkError(t, c.r.GetName(), err, c.kind, c.words)
	}
	list := func() string {
		resp, err := api.ListReservations(testContext(t), &pb.ListReservationsRequest{})
		if err != nil {
			t.Fatal(err)
		}
		var names []string
		for _, x := range resp.Reservations {
			names = append(names, x.Name)
			if x.User != "jane" || x.Name == "soon" && strings.Join(x.NodeIds, " ") != "n-000000000002" {
				t.Errorf("the listed reservation is %v, want user jane, and node n-000000000002 for \"soon\"", x)
			}
		}
		return strings.Join(names, " ")
	}
	if got := list(); got != "now soon later" {
		t.Errorf("the listed reservations are %q, want \"now soon later\"", got)
	}
	if _, err := api.RemoveReservation(testContext(t), &pb.RemoveReservationRequest{Name: "soon"}); err != nil {
		t.Error(err)
	}
	_, err := api.RemoveReservation(testContext(t), &pb.RemoveReservationRequest{Name: "soon"})
	checkError(t, "removing a reservation twice", err, kindNotFound, "llmos reserve ls")
	if got := list(); got != "now later" {
		t.Errorf("the reservations after a removal are %q, want \"now later\"", got)
	}
}

// TestSchedulerConfigRejectsConflictingUpdate simulates two users who change the scheduler
// configuration at the same time.
func TestSchedulerConfigRejectsConflictingUpdate(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	get := func() *pb.SchedulerConfig {
		t.Helper()
		c, err := api.GetSchedulerConfig(testContext(t), &pb.GetSchedulerConfigRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	set := func(c *pb.SchedulerConfig) error {
		_, err := api.SetSchedulerConfig(testContext(t), &pb.SetSchedulerConfigRequest{Config: c})
		return err
	}
	checkError(t, "the first update", set(&pb.SchedulerConfig{Backfill: "conservative", HoldAfterMs: 1000}), 0, "")
	mine, theirs := get(), get()
	mine.Order = "fifo"
	theirs.MinRunMs = 5000
	checkError(t, "an update with the current index", set(mine), 0, "")
	checkError(t, "an update with a stale index", set(theirs), kindConflict, "changed by another request")
	if c := get(); c.Order != "fifo" || c.Backfill != "conservative" || c.MinRunMs != 0 {
		t.Errorf("the scheduler configuration is %v, want order fifo, conservative backfill and no minimum run time", c)
	}
	checkError(t, "an unknown setting value", set(&pb.SchedulerConfig{Order: "random"}), kindInvalid, "scheduler.order")
	checkError(t, "a request without a configuration", set(nil), kindInvalid, "the scheduler configuration is missing")
}

func TestNodeCanBeDrainedAndUndrainedUsingItsName(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.registerNode("n-000000000001", "gpu-1", "127.0.0.1:1", 1)
	drain := func(req *pb.DrainNodeRequest) error {
		_, err := api.DrainNode(testContext(t), req)
		return err
	}
	for _, c := range []struct {
		after, least, limit int64
	}{{0, 0, 0}, {60_000, 60_000, 60_000}, {-1, 0, 0}} {
		checkError(t, "drain", drain(&pb.DrainNodeRequest{NodeId: "gpu-1", Reason: "fan", StopAfterMs: c.after}), 0, "")
		d := r.f.State().Node("n-000000000001").GetDrain()
		if d.GetReason() != "fan" || d.GetUser() != "jane" || (d.GetStopAtMs() == 0) != (c.after == 0) {
			t.Errorf("DrainNode() with a deadline of %d ms stored %v, want reason fan, user jane and a stop time only with a deadline",
				c.after, d)
		}
	}
	checkError(t, "undrain", drain(&pb.DrainNodeRequest{NodeId: "gpu-1", Undo: true}), 0, "")
	if r.f.State().Node("n-000000000001").GetDrain() != nil {
		t.Error("the node is still drained after DrainNode(Undo), want no drain")
	}
	checkError(t, "draining an unknown node", drain(&pb.DrainNodeRequest{NodeId: "gpu-9"}), kindNotFound, "llmos nodes")
	checkError(t, "an excessive drain deadline", drain(&pb.DrainNodeRequest{NodeId: "gpu-1", StopAfterMs: 1 << 60}), kindInvalid, "stop_after_ms")
	checkError(t, "a long reason", drain(&pb.DrainNodeRequest{NodeId: "gpu-1", Reason: strings.Repeat("x", 2000)}), kindLimit, "reason")
}

// TestDryRunRejectsSameJobsAsSubmit checks that a dry run returns the leader's plan, and rejects the
// same jobs as SubmitJob.
func TestDryRunRejectsSameJobsAsSubmit(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{
		{Name: "a", Weight: 1}, {Name: "a/b", Parent: "a", Weight: 1, PriorityMax: 60}}}}})
	for _, c := range []struct {
		words  string
		kind   pb.ErrorKind
		change func(*pb.JobSpec)
	}{
		{"", 0, func(*pb.JobSpec) {}},
		{"priority", kindInvalid, func(s *pb.JobSpec) { s.Priority = 101 }},
		{`queue: there is no queue "z"`, kindNotFound, func(s *pb.JobSpec) { s.Queue = "z" }},
		{"use a/b", kindInvalid, func(s *pb.JobSpec) { s.Queue = "a" }},
		{"priority: priority 70", kindDenied, func(s *pb.JobSpec) { s.Queue, s.Priority = "a/b", 70 }},
		{"after[0].job", kindNotFound, func(s *pb.JobSpec) { s.After = []*pb.Dependency{{Job: "y"}} }},
		{"deadline", kindInvalid, func(s *pb.JobSpec) { s.DeadlineMs = 5 }},
		{"reservation", kindNotFound, func(s *pb.JobSpec) { s.Reservation = "friday" }},
	} {
		spec := simpleSpec("x", 1)
		c.change(spec)
		resp, err := api.PlanJob(testContext(t), &pb.PlanJobRequest{Spec: spec})
		checkError(t, "a dry run", err, c.kind, c.words)
		if err == nil && resp.Explanation.GetReason() != "planned x for jane" {
			t.Errorf("the dry run returned %v, want the reason \"planned x for jane\"", resp)
		}
	}
	late := simpleSpec("late", 1)
	late.DeadlineMs = 5
	_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: late})
	checkError(t, "a submit past its deadline", err, kindInvalid, "deadline")
}

func TestForecastAndUsageRPCsReturnBackendResults(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.registerNode("n-000000000001", "gpu-1", "127.0.0.1:1", 1)
	id := r.submitJob("x", 1)
	got, err := api.GetForecast(testContext(t), &pb.GetForecastRequest{JobId: "x"})
	if err != nil || got.JobId != id+" for 3600000" {
		t.Errorf("GetForecast() = %v, %v; want the backend's forecast for job %s over 3600000 ms", got, err, id)
	}
	_, err = api.GetForecast(testContext(t), &pb.GetForecastRequest{JobId: "x", HorizonMs: -1})
	checkError(t, "an invalid forecast horizon", err, kindInvalid, "horizon_ms")
	_, err = api.GetForecast(testContext(t), &pb.GetForecastRequest{JobId: "y"})
	checkError(t, "a forecast for an unknown job", err, kindNotFound, "y")
	r.placeJob(id, "n-000000000001")
	r.reportTaskState(id, "n-000000000001", 0, taskRunning, 0)
	r.reportTaskState(id, "n-000000000001", 0, taskSucceeded, 0)
	used, err := api.ListUsage(testContext(t), &pb.ListUsageRequest{})
	if err != nil || len(used.Days) != 1 || used.Days[0].User != "jane" || used.Days[0].Queue != "default" || used.Days[0].Jobs != 1 {
		t.Errorf("ListUsage() = %v, %v; want 1 day with 1 job of jane in queue default", used, err)
	}
	_, err = api.ListUsage(testContext(t), &pb.ListUsageRequest{FromDay: 9, ToDay: 8})
	checkError(t, "an invalid time range", err, kindInvalid, "from_day")
	_, err = api.ListUsage(testContext(t), &pb.ListUsageRequest{FromDay: -1})
	checkError(t, "before 1970", err, kindInvalid, "1970")
}

func TestExplainCoversArrayCronAndDependentJobs(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	submit := func(name string, change func(*pb.JobSpec)) string {
		t.Helper()
		spec := simpleSpec(name, 1)
		change(spec)
		resp, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: spec})
		if err != nil {
			t.Fatal(err)
		}
		return resp.JobId
	}
	array := submit("sweep", func(s *pb.JobSpec) { s.Array = &pb.ArraySpec{Count: 3, Parallel: 2} })
	submit("tick", func(s *pb.JobSpec) { s.Cron = &pb.CronSpec{Schedule: "0 3 * * *", TimeZone: "Europe/Berlin"} })
	submit("last", func(s *pb.JobSpec) { s.After = []*pb.Dependency{{Job: "sweep"}} })
	for job, want := range map[string]string{"sweep": "3 of 3 array jobs are unfinished; 3 pending: the scheduler has not evaluated the job", "tick": "0 3 * * * (Europe/Berlin)",
		"last": "waiting for " + array, "sweep_2": "has not evaluated the job", array + "_0": "has not evaluated the job"} {
		x, err := api.ExplainJob(testContext(t), &pb.ExplainJobRequest{JobId: job})
		if err != nil || !strings.Contains(x.GetReason(), want) {
			t.Errorf("ExplainJob(%s) = %v, %v; want a reason that contains %q", job, x, err, want)
		}
		if job == "tick" && time.Until(time.UnixMilli(x.GetExpectedStartMs())) > 25*time.Hour {
			t.Errorf("the cron job's next run starts at %d ms, want a time within 25 hours", x.GetExpectedStartMs())
		}
	}
	v, err := api.GetJob(testContext(t), &pb.GetJobRequest{JobId: "tick"})
	if err != nil || v.ExpectedStartMs == 0 {
		t.Errorf("GetJob() for a cron job = %v, %v; want an expected start time", v, err)
	}
	stream, err := api.ReadLogs(testContext(t), &pb.ReadLogsRequest{JobId: "sweep"})
	if err == nil {
		_, err = stream.Recv()
	}
	checkError(t, "the output of an array", err, kindInvalid, "llmos logs "+array+"_0")
}
