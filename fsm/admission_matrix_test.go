package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// An admissionRule makes a job depend on something, and later takes that away.
type admissionRule struct {
	name    string
	prepare func(*teamState, *pb.JobSpec)
	violate func(*teamState, *pb.JobSpec)
	message string
}

func demoteToMember(s *teamState, _ *pb.JobSpec) { s.setRole("UNSPECIFIED", "/") }

func useGreenReservation(s *teamState, spec *pb.JobSpec) {
	s.must(textCommand(`create_reservation {reservation {name: "demo", kind: RESERVATION_KIND_USE, start_ms: 1000, end_ms: 90000000, node_ids: "n-a", queue: "green"}}`))
	spec.Reservation = "demo"
}

var admissionRules = []admissionRule{
	{name: "none"},
	{name: "revoked", message: "the access of the owner ann was revoked",
		violate: func(s *teamState, _ *pb.JobSpec) { s.must(textCommand(`change_access {revoke: "ann"}`)) }},
	{name: "role", message: "ann is not allowed to submit jobs: this requires the role member in queue red",
		violate: func(s *teamState, _ *pb.JobSpec) {
			s.setRole("UNSPECIFIED", "/")
			s.setRole("VIEWER", "red")
		}},
	{name: "account", message: `the job is not allowed to run as "root": choosing a Unix account requires the cluster operator role`,
		prepare: func(_ *teamState, spec *pb.JobSpec) { spec.Roles[0].User = "root" }, violate: demoteToMember},
	{name: "task-account", message: `a job that is submitted by a task must run as the same user as the task, not as "root"`,
		violate: func(_ *teamState, spec *pb.JobSpec) { spec.Roles[0].User = "root" }},
	{name: "store", message: "only a cluster operator can choose a job's store, because the nodes write to the store with their own credentials",
		prepare: func(_ *teamState, spec *pb.JobSpec) { spec.Store = "/store" }, violate: demoteToMember},
	{name: "reservation-access", message: "ann is not allowed to submit jobs: this requires the role member in queue green",
		prepare: useGreenReservation, violate: demoteToMember},
	{name: "reservation", message: `there is no reservation "demo"`, prepare: useGreenReservation,
		violate: func(s *teamState, _ *pb.JobSpec) { s.must(textCommand(`remove_reservation {name: "demo"}`)) }},
	{name: "priority", message: "exceeds the maximum priority of queue red",
		violate: func(s *teamState, _ *pb.JobSpec) { s.setQueue("red", "priority_max: 10") }},
	{name: "pending", message: "queue red allows 1 pending jobs and already has",
		violate: func(s *teamState, _ *pb.JobSpec) {
			s.must(submitAs("admin", redSpec("filler")))
			s.setQueue("red", "pending_max: 1")
		}},
	{name: "name", message: `"job"`,
		violate: func(s *teamState, _ *pb.JobSpec) { s.apply(submitAs("admin", redSpec("job"))) }},
	{name: "deadline", message: "the deadline is in the past",
		violate: func(_ *teamState, spec *pb.JobSpec) {
			if spec.Service == nil && spec.Cron == nil { // validation allows no deadline for these
				spec.DeadlineMs = 1
			}
		}},
	{name: "secret", message: "queue red and its parent queues have no secret token",
		prepare: func(s *teamState, spec *pb.JobSpec) {
			for _, queue := range []string{"red", "blue"} {
				s.must(textCommand(`change_secrets {set {queue: %q, name: "token", version: 1, sealed: "x"}}`, queue))
			}
			spec.Roles[0].Secrets = []*pb.SecretUse{{Name: "TOKEN", Secret: "token"}}
		},
		violate: func(s *teamState, _ *pb.JobSpec) {
			s.must(textCommand(`change_secrets {remove_queue: "red", remove_name: "token"}`))
		}},
	{name: "destination", message: `there is no notification destination "hook"`,
		prepare: func(s *teamState, spec *pb.JobSpec) {
			for _, user := range []string{"ann", "admin"} {
				s.must(textCommand(`change_destination {add {user: %q, name: "hook", sealed: "x", kind: DESTINATION_KIND_WEBHOOK}}`, user))
			}
			spec.Notify = &pb.JobNotify{Destination: "hook"}
		},
		violate: func(s *teamState, _ *pb.JobSpec) {
			s.must(textCommand(`change_destination {remove_user: "ann", remove_name: "hook"}`))
		}},
}

// An admissionPath is one way to create or change a job.
type admissionPath struct {
	name string
	// released lists the rules that reject the job at state version 8, and added the further rules of
	// state version 9.
	released, added string
	// creates is the ID of the job that a job of ann creates by itself, without an error for the caller.
	creates string
	setup   func(*teamState, *pb.JobSpec) *pb.Command
}

const (
	ownerRules  = "revoked role account store reservation-access"
	submitRules = "reservation priority secret destination name"
)

func submitFromTask(s *teamState, spec *pb.JobSpec) *pb.Command {
	driver := redSpec("driver")
	driver.Roles[0].User = spec.Roles[0].User
	c := submitAs("ann", spec)
	c.GetSubmitJob().TaskId = s.start(driver)
	c.GetSubmitJob().RequestId = state.TaskRequestID("driver-1", "key")
	return c
}

func trainerWith(evaluation *pb.JobSpec) *pb.JobSpec {
	trainer := redSpec("train")
	trainer.Priority = 5
	trainer.Checkpoint = &pb.CheckpointSpec{}
	trainer.EachCheckpoint = evaluation
	return trainer
}

func changeBy(queue, change string) func(*teamState, *pb.JobSpec) *pb.Command {
	return func(s *teamState, spec *pb.JobSpec) *pb.Command {
		spec.Queue = queue
		spec.TimeLimitMs = 60_000
		return textCommand(`change_job {job_id: %q, user: "admin", change {%s}}`, s.must(submitAs("ann", spec)), change)
	}
}

func onService(command string) func(*teamState, *pb.JobSpec) *pb.Command {
	return func(s *teamState, spec *pb.JobSpec) *pb.Command {
		return textCommand(command, s.must(submitAs("ann", asService(spec))))
	}
}

var admissionPaths = []admissionPath{
	{name: "user", released: submitRules + " pending", added: ownerRules + " deadline",
		setup: func(_ *teamState, spec *pb.JobSpec) *pb.Command { return submitAs("ann", spec) }},
	{name: "task", released: submitRules + " pending", added: ownerRules + " deadline task-account", setup: submitFromTask},
	{name: "sbatch in a task", released: submitRules + " pending", added: ownerRules + " deadline task-account",
		setup: func(s *teamState, spec *pb.JobSpec) *pb.Command {
			spec.Slurm = &pb.SlurmSpec{Batch: true, RoleTasks: []int32{1}}
			return submitFromTask(s, spec)
		}},
	{name: "array", released: submitRules + " pending", added: ownerRules + " deadline",
		setup: func(_ *teamState, spec *pb.JobSpec) *pb.Command {
			spec.Array = &pb.ArraySpec{Count: 3}
			return submitAs("ann", spec)
		}},
	{name: "cron job", released: submitRules, added: ownerRules,
		setup: func(_ *teamState, spec *pb.JobSpec) *pb.Command {
			spec.Cron = &pb.CronSpec{Schedule: "* * * * *"}
			return submitAs("ann", spec)
		}},
	{name: "cron run", released: "priority pending", added: ownerRules, creates: "job-1_0",
		setup: func(s *teamState, spec *pb.JobSpec) *pb.Command {
			spec.Cron = &pb.CronSpec{Schedule: "* * * * *"}
			s.must(submitAs("ann", spec))
			s.nowMS = 60_000
			return textCommand(`fire_cron {job_id: "job-1", due_ms: 60000}`)
		}},
	{name: "service", released: submitRules, added: ownerRules,
		setup: func(_ *teamState, spec *pb.JobSpec) *pb.Command { return submitAs("ann", asService(spec)) }},
	{name: "replica", released: "pending", setup: onService(`change_replicas {job_id: %q, revision: 1, replicas: -1, start: 1}`)},
	{name: "owned service", released: "reservation priority secret pending", added: "revoked role account reservation-access",
		setup: func(_ *teamState, spec *pb.JobSpec) *pb.Command {
			owner := redSpec("train")
			owner.Reservation = spec.Reservation
			owner.Services = []*pb.JobSpec{asService(spec)}
			return submitAs("ann", owner)
		}},
	{name: "evaluation at submission", released: "secret destination pending", added: ownerRules + " reservation priority deadline",
		setup: func(_ *teamState, spec *pb.JobSpec) *pb.Command { return submitAs("ann", trainerWith(spec)) }},
	{name: "evaluation", released: "reservation priority secret pending", added: ownerRules, creates: "train-job-1",
		setup: func(s *teamState, spec *pb.JobSpec) *pb.Command { return saveStep(s.start(trainerWith(spec)), 1) }},
	{name: "spare", released: "reservation priority pending", added: "revoked role account reservation-access secret", creates: "job-spare-1",
		setup: func(s *teamState, spec *pb.JobSpec) *pb.Command {
			spec.Spares = 1
			spec.OnFailure = pb.OnFailure_ON_FAILURE_REPLACE
			return taskReport(s.start(spec), "RUNNING, listens: true")
		}},
	{name: "service update", released: "reservation priority secret destination", added: ownerRules,
		setup: func(s *teamState, spec *pb.JobSpec) *pb.Command {
			s.must(submitAs("ann", asService(spec)))
			spec.Roles[0].Command = []string{"serve"}
			return submitAs("admin", spec)
		}},
	{name: "scale up", added: ownerRules, setup: onService(`scale_service {job_id: %q, user: "admin", replicas_min: 1, replicas_max: 3}`)},
	{name: "scale down", setup: onService(`scale_service {job_id: %q, user: "admin", replicas_min: 1, replicas_max: 1}`)},
	{name: "give", released: "revoked role", added: ownerRules + " priority",
		setup: func(s *teamState, spec *pb.JobSpec) *pb.Command {
			return textCommand(`give_job {job_id: %q, person: "ann"}`, s.must(submitAs("admin", spec)))
		}},
	{name: "move", released: "priority secret pending name", added: ownerRules, setup: changeBy("blue", `queue: "red"`)},
	{name: "higher priority", released: "priority secret", added: ownerRules, setup: changeBy("red", "priority: 60")},
	{name: "lower priority", released: "priority secret", setup: changeBy("red", "priority: 40")},
	{name: "longer time limit", added: ownerRules, setup: changeBy("red", "time_limit_ms: 0")},
	{name: "hold", setup: changeBy("red", "held: true")},
}

func TestEveryWayToCreateJobMeetsEveryAdmissionRule(t *testing.T) {
	for _, version := range []uint32{stateversion.Admission - 1, stateversion.Admission} {
		for _, path := range admissionPaths {
			for _, rule := range admissionRules {
				t.Run(fmt.Sprintf("v%d/%s/%s", version, path.name, rule.name), func(t *testing.T) { checkAdmission(t, version, path, rule) })
			}
		}
	}
}

func checkAdmission(t *testing.T, version uint32, path admissionPath, rule admissionRule) {
	s := newTeamState(t, version)
	spec := redSpec("job")
	if rule.prepare != nil {
		rule.prepare(s, spec)
	}
	command := path.setup(s, spec)
	if rule.violate != nil {
		rule.violate(s, spec)
	}
	message := s.apply(command).Fault.GetMessage()
	rejected := message != ""
	if path.creates != "" {
		if rejected {
			t.Fatalf("the command that triggers the job was rejected: %s", message)
		}
		rejected = s.State().Job(path.creates) == nil
		for job := range s.State().Jobs() {
			message += job.LastRejection
		}
	}
	rules := strings.Fields(path.released)
	if version >= stateversion.Admission {
		rules = append(rules, strings.Fields(path.added)...)
	}
	if want := slices.Contains(rules, rule.name); rejected != want {
		t.Fatalf("rejected = %t with the message %q, want %t", rejected, message, want)
	}
	want := rule.message
	switch {
	case !rejected, path.creates != "" && version < stateversion.Admission:
		want = ""
	case path.name == "give" && (rule.name == "revoked" || rule.name == "role"):
		want = `no user named "ann" has the role member in queue red`
	}
	if !strings.Contains(message, want) || want == "" && message != "" {
		t.Errorf("the message is %q, want %q", message, want)
	}
}

func TestAdmissionSeesRevocationInSameLogEntry(t *testing.T) {
	s := newTeamState(t, StateVersion)
	commands := []*pb.Command{submitAs("ann", redSpec("before")), textCommand(`change_access {revoke: "ann"}`), submitAs("ann", redSpec("after"))}
	results := s.Apply(s.State().Index()+1, &pb.Entry{Commands: commands})
	if results[0].Fault != nil || results[2].Fault.GetMessage() != "the access of the owner ann was revoked" {
		t.Errorf("the results are %v, want only the last command rejected", results)
	}
}

func TestTransferIncludesSpares(t *testing.T) {
	s := newTeamState(t, StateVersion)
	spec := redSpec("job")
	spec.Spares = 1
	spec.OnFailure = pb.OnFailure_ON_FAILURE_REPLACE
	s.must(taskReport(s.start(spec), "RUNNING, listens: true"))
	s.must(textCommand(`give_job {job_id: "job-1", person: "u-bob"}`))
	if owner := s.State().Job("job-spare-1").GetUser(); owner != "u-bob" {
		t.Errorf("the spare belongs to %q, want u-bob", owner)
	}
}
