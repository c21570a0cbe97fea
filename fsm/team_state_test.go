package fsm

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// teamState is a state machine with one node and the queues red, blue and green. The user ann is a
// cluster operator, and also a member of red and blue. Access is open, so any unregistered user is an
// administrator.
type teamState struct {
	*FSM
	t     *testing.T
	nowMS int64
}

func newTeamState(t *testing.T, version uint32) *teamState {
	s := &teamState{FSM: New(), t: t, nowMS: 1000}
	s.must(textCommand(`init_cluster {meta {cluster_id: "c-1", state_version: %d}}`, version))
	s.must(textCommand(`register_node {node {id: "n-a", name: "a", addr: "127.0.0.1:1", boot_id: "b", cpu_milli: 64000, memory_bytes: 1000000000, port_min: 20000, port_max: 20099, task_user: "train"}}`))
	for _, queue := range []string{"red", "blue", "green"} {
		s.setQueue(queue, "")
	}
	s.must(textCommand(`change_access {admit {name: "ann", role: ACCESS_ROLE_OPERATOR, queue: "/", token {id: "t-1", role: MEMBER_ROLE_USER, expires_ms: 9000, secret_sha256: %q}}}`, strings.Repeat("x", 32)))
	s.setRole("MEMBER", "red")
	s.setRole("MEMBER", "blue")
	return s
}

func textCommand(format string, args ...any) *pb.Command {
	return commandBuilders["command"](nil, scriptLine{rest: fmt.Sprintf(format, args...)})
}

func submitAs(user string, spec *pb.JobSpec) *pb.Command {
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: user, Spec: spec, Update: spec.Service != nil}}}
}

func redSpec(name string) *pb.JobSpec {
	role := &pb.RoleSpec{Name: "worker", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{CpuMilli: 100, MemoryBytes: 1000}}
	return &pb.JobSpec{Name: name, Queue: "red", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Roles: []*pb.RoleSpec{role}}
}

func asService(spec *pb.JobSpec) *pb.JobSpec {
	spec.Kind = pb.JobKind_JOB_KIND_SERVICE
	spec.Service = &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 2}
	spec.Roles[0].Ports = []string{"http"}
	return spec
}

// apply applies a command and checks the invariants. A rejected command must change no record.
func (s *teamState) apply(c *pb.Command) *pb.Result {
	s.t.Helper()
	before := s.State()
	result := s.Apply(before.Index()+1, &pb.Entry{TimeMs: s.nowMS, Commands: []*pb.Command{proto.CloneOf(c)}})[0]
	if err := state.CheckInvariants(s.State()); err != nil {
		s.t.Fatalf("the state is invalid after %v: %v", c, err)
	}
	if result.Fault != nil && s.State().Hash() != state.Begin(before, before.Index()+1, s.nowMS).Commit().Hash() {
		s.t.Errorf("the rejected command %v changed the state", c)
	}
	return result
}

func (s *teamState) must(c *pb.Command) (jobID string) {
	s.t.Helper()
	result := s.apply(c)
	if result.Fault != nil {
		s.t.Fatalf("the command %v was rejected: %v", c, result.Fault)
	}
	return result.JobId
}

func (s *teamState) setQueue(name, fields string) {
	s.must(textCommand(`set_queues {queues {name: %q, weight: 1 %s}}`, name, fields))
}

func (s *teamState) setRole(role, queue string) {
	s.must(textCommand(`change_access {role {person: "ann", role: ACCESS_ROLE_%s, queue: %q}}`, role, queue))
}

// start submits a job of ann with one task, starts the task and returns the task's ID.
func (s *teamState) start(spec *pb.JobSpec) string {
	id := s.must(submitAs("ann", spec))
	s.must(textCommand(`apply_plan {gangs {job_id: %q, epoch: 1, tasks {node_id: "n-a"}}}`, id))
	task := state.TaskID(id, 1, 0)
	s.must(taskReport(task, "RUNNING"))
	return task
}

func taskReport(task, fields string) *pb.Command {
	return textCommand(`report_tasks {node_id: "n-a", reports {task_id: %q, epoch: 1, state: TASK_STATE_%s}}`, task, fields)
}

func saveStep(task string, step int) *pb.Command {
	return commandBuilders["save"](nil, scriptLine{args: []string{"n-a", task, fmt.Sprint(step)}, set: map[string]string{}})
}

func pushCommand(queue, name string, content int64) *pb.Command {
	publish := &pb.PublishArtifact{NodeId: "n-a", User: "admin", AsQueue: queue, Queue: queue, Version: weightsContent(name, content)}
	return &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}}
}
