package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

func parseNotifyEvents(text string) (events []pb.NotifyEvent) {
	for _, name := range splitList(text) {
		events = append(events, pb.NotifyEvent(pb.NotifyEvent_value["NOTIFY_EVENT_"+strings.ToUpper(name)]))
	}
	return events
}

func init() {
	// destination USER NAME events= queue=
	commandBuilders["destination"] = func(_ *scenario, w scriptLine) *pb.Command {
		d := &pb.Destination{User: w.arg(0), Name: w.arg(1), Sealed: []byte("sealed"), Events: parseNotifyEvents(w.set["events"]), Queue: w.set["queue"]}
		return &pb.Command{Op: &pb.Command_ChangeDestination{ChangeDestination: &pb.ChangeDestination{Add: d}}}
	}
	commandBuilders["undestination"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChangeDestination{ChangeDestination: &pb.ChangeDestination{RemoveUser: w.arg(0), RemoveName: w.arg(1)}}}
	}
	// submit-notify is submit with the options notify= events= and environment=.
	commandBuilders["submit-notify"] = func(_ *scenario, w scriptLine) *pb.Command {
		c := submitCommand(w)
		spec := c.GetSubmitJob().Spec
		spec.Notify = &pb.JobNotify{Destination: w.set["notify"], Events: parseNotifyEvents(w.set["events"])}
		if w.set["environment"] != "" {
			spec.Roles[0].Outputs = []*pb.OutputSpec{{Artifact: "env", Path: w.set["environment"]}}
		}
		if w.set["wheels"] != "" {
			spec.Roles[0].Outputs = append(spec.Roles[0].Outputs, &pb.OutputSpec{Artifact: "wheels", Path: w.set["wheels"]})
		}
		return c
	}
	commandBuilders["allow"] = func(_ *scenario, w scriptLine) *pb.Command {
		change := &pb.ChangeNotifySettings{Allow: w.args, Disallow: splitList(w.set["remove"])}
		return &pb.Command{Op: &pb.Command_ChangeNotifySettings{ChangeNotifySettings: change}}
	}
	// delivered USER NAME OUTCOME index= ordinal= error= pause=
	commandBuilders["delivered"] = func(_ *scenario, w scriptLine) *pb.Command {
		result := &pb.DeliveryResult{Index: uint64(w.int64Option("index", 0)), Ordinal: uint32(w.int64Option("ordinal", 0)),
			Outcome: pb.DeliveryOutcome(pb.DeliveryOutcome_value["DELIVERY_OUTCOME_"+w.arg(2)])}
		record := &pb.RecordDeliveries{User: w.arg(0), Destination: w.arg(1), Results: []*pb.DeliveryResult{result}, Error: w.set["error"],
			PauseMs: w.int64Option("pause", 0)}
		return &pb.Command{Op: &pb.Command_RecordDeliveries{RecordDeliveries: record}}
	}
	queries["outbox"] = showOutbox
}

func showOutbox(s *state.State, _ scriptLine) string {
	var out strings.Builder
	fmt.Fprintf(&out, "allowlist %v\n", s.NotifySettings().GetAllowlist())
	for d := range s.Destinations() {
		fmt.Fprintf(&out, "%s/%s delivered=%d dropped=%d error=%q\n", d.User, d.Name, d.Delivered, d.Dropped, d.LastError)
		if d.PausedUntilMs > 0 {
			fmt.Fprintf(&out, "  paused until %d\n", d.PausedUntilMs)
		}
		for n := range s.Outbox(d) {
			fmt.Fprintf(&out, "  %s %s %s%s: %s", n.Id, strings.TrimPrefix(n.Event.String(), "NOTIFY_EVENT_"), n.Job.GetId(), n.Node, n.Message)
			if a := n.Job.GetArray(); a != nil {
				fmt.Fprintf(&out, " [%d of %d succeeded]", a.Succeeded, a.Total)
			}
			out.WriteString("\n")
		}
	}
	return out.String()
}

func TestFullOutboxDropsOnlyFromSameUser(t *testing.T) {
	txn := state.Begin(state.New(), 1, 1)
	add := func(user, name string, count int) {
		txn.PutDestination(&pb.Destination{User: user, Name: name, Sealed: []byte("sealed")})
		for range count {
			txn.AddNotification(&pb.Notification{User: user, Destination: name})
		}
	}
	check := func(user, name string, pending, dropped int64) {
		t.Helper()
		if d := txn.Destination(user, name); d.Pending != pending || d.Dropped != dropped {
			t.Errorf("the destination is %v, want %d pending and %d dropped", d, pending, dropped)
		}
	}
	add("anna", "slow", limits.DestinationOutbox+1)
	for i := range limits.UserDestinations - 1 {
		add("ann", fmt.Sprint("dead-", i), limits.DestinationOutbox)
	}
	add("ann", "working", 100)
	check("ann", "working", 100, 0)
	for i := range (limits.ClusterOutbox - limits.UserOutbox - limits.DestinationOutbox) / limits.DestinationOutbox {
		add(fmt.Sprint("user-", i), "dead", limits.DestinationOutbox)
		check(fmt.Sprint("user-", i), "dead", limits.DestinationOutbox, 0)
	}
	add("bob", "late", limits.DestinationOutboxReserve+1)
	check("bob", "late", limits.DestinationOutboxReserve, 1)
	check("anna", "slow", limits.DestinationOutbox, 1)
	if got, want := txn.Commit().OutboxLen(), limits.ClusterOutbox+limits.DestinationOutboxReserve; got != want {
		t.Errorf("the outbox has %d notifications, want %d", got, want)
	}
}

func TestJobEventsAllocateNothingWithoutDestinations(t *testing.T) {
	a := &applier{txn: state.Begin(state.New(), 1, 1)}
	job := &pb.Job{Id: "train-1", Spec: &pb.JobSpec{}}
	allocs := testing.AllocsPerRun(10, func() {
		_ = a.notifyEviction(job)
		_ = a.notifyJobWarning(job, pb.NotifyEvent_NOTIFY_EVENT_IDLE, pb.EndKind_END_KIND_UNSPECIFIED, "")
		a.notifyJobEnd(job)
	})
	if allocs != 0 {
		t.Errorf("the notification hooks made %v allocations, want 0", allocs)
	}
}

func TestSubscriptionOfJobCoversWarningsOfInnerJobs(t *testing.T) {
	s := newTeamState(t, StateVersion)
	s.must(textCommand(`change_destination {add {user: "ann", name: "hook", sealed: "x"}}`))
	trainer := trainerWith(redSpec("eval"))
	trainer.Notify = &pb.JobNotify{Destination: "hook", Events: parseNotifyEvents("stalled,failed")}
	trainer.Services = []*pb.JobSpec{asService(redSpec("rollout"))}
	trainer.Services[0].Retries = crashLoopRounds
	s.must(saveStep(s.start(trainer), 1))

	s.must(textCommand(`apply_plan {gangs {job_id: "train-eval-1", epoch: 1, tasks {node_id: "n-a"}}}`))
	s.must(textCommand(`remark {task_id: "train-eval-1.e1.r0", kind: "task.stalled"}`))
	const replica = "train-rollout-1_0"
	for epoch := uint64(1); epoch <= crashLoopRounds; epoch++ {
		s.must(textCommand(`apply_plan {gangs {job_id: %q, epoch: %d, tasks {node_id: "n-a", ports: [20000, 20001]}}}`, replica, epoch))
		s.must(textCommand(`report_tasks {node_id: "n-a", reports {task_id: %q, epoch: %d, state: TASK_STATE_FAILED}}`, state.TaskID(replica, epoch, 0), epoch))
	}
	var got []string
	for n := range s.State().Outbox(s.State().Destination("ann", "hook")) {
		got = append(got, n.Job.Id+" "+n.Event.String())
	}
	want := []string{"train-eval-1 NOTIFY_EVENT_STALLED", "train-rollout-1 NOTIFY_EVENT_CRASHING"}
	if !slices.Equal(got, want) {
		t.Errorf("the outbox has %q, want %q", got, want)
	}
}
