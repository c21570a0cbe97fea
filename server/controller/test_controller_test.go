package controller_test

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/transport/sessionmsg"
)

// testController runs a controller against a real state machine and a fake clock. Proposals stay
// in flight until the test commits them.
type testController struct {
	t        testing.TB
	log      *fsm.FSM
	index    uint64
	now      time.Duration
	loop     *controller.Controller
	inFlight []controller.ProposeCommands
	leaders  int
	known    map[string]*pb.Node
	joiners  map[string]*sessionmsg.DesiredJoiner
	format   controller.ContentFormat // of all content
}

const startTimeMS = 1_700_000_000_000

func newTestController(t testing.TB) *testController {
	return newControllerAtVersion(t, fsm.StateVersion)
}

// newControllerAtVersion returns a controller whose cluster has the given state version.
func newControllerAtVersion(t testing.TB, version uint32) *testController {
	r := &testController{t: t, log: fsm.New(), known: map[string]*pb.Node{}, joiners: map[string]*sessionmsg.DesiredJoiner{}}
	r.format = controller.FormatEarlier
	r.applyEntry(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{
		Meta: &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "test", StateVersion: version, CreatedMs: startTimeMS}}}})
	r.changeLeader()
	return r
}

// changeLeader simulates a leader change by starting a new controller on the current state.
func (r *testController) changeLeader() {
	r.leaders++
	r.inFlight = nil
	r.loop = controller.New(controller.Config{LeaderID: fmt.Sprintf("s-%d", r.leaders),
		ContentFormat: func([]byte, []*pb.Node) controller.ContentFormat { return r.format },
		AttemptKey:    func(job string, epoch uint64) []byte { return fmt.Appendf(nil, "%s/%064d", job, epoch) }}, r.log.State(), r.now)
}

func (r *testController) applyEntry(commands ...*pb.Command) []*pb.Result {
	r.index++
	return r.log.Apply(r.index, &pb.Entry{TimeMs: startTimeMS + r.now.Milliseconds(), Proposer: "s-1", Commands: commands})
}

// mustApply commits a command as the API would, and fails the test if the command is rejected.
func (r *testController) mustApply(command *pb.Command) {
	r.t.Helper()
	for _, result := range r.applyEntry(command) {
		if result.GetFault() != nil {
			r.t.Fatalf("the state machine rejected the command with %q, want it applied", result.Fault.Message)
		}
	}
	r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
}

type proposalOutcome int

const (
	outcomeApplied proposalOutcome = iota
	outcomeRefused
	outcomeUnknown
	outcomeEarly
)

// completeProposals completes every in-flight proposal with the given outcome.
func (r *testController) completeProposals(how proposalOutcome) (output string) {
	inflight := r.inFlight
	r.inFlight = nil
	out := ""
	for _, p := range inflight {
		done := controller.ProposalDone{ID: p.ID}
		if how != outcomeRefused {
			done.Results = r.applyEntry(p.Commands...)
			for _, result := range done.Results {
				out += formatFaults(result)
			}
		}
		if how == outcomeRefused || how == outcomeUnknown {
			done.Results, done.Err = nil, errors.New("no outcome")
		}
		if how == outcomeEarly {
			r.loop.Step(done, r.now)
			out += r.flushEffects() + "state:\n"
		}
		r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
		if how != outcomeEarly {
			r.loop.Step(done, r.now)
		}
	}
	return out + r.flushEffects()
}

func formatFaults(result *pb.Result) string {
	out := ""
	if f := result.GetFault(); f != nil {
		out += fmt.Sprintf("fault: %s\n", f.Message)
	}
	for _, g := range result.GetGangs() {
		if g.Fault != nil {
			out += fmt.Sprintf("fault: %s: %s\n", g.JobId, g.Fault.Message)
		}
	}
	return out
}

// flushEffects collects the controller's effects, puts its proposals in flight, and returns all
// effects as text.
func (r *testController) flushEffects() (output string) {
	out := ""
	for _, effect := range r.loop.Ready() {
		if p, ok := effect.(controller.ProposeCommands); ok {
			r.inFlight = append(r.inFlight, p)
		}
		out += r.formatEffect(effect)
	}
	return out
}

func (r *testController) advanceClock(d time.Duration) {
	r.now += d
	r.loop.Tick(r.now)
}

// runTicks advances time by d and runs each tick that the controller requests, as package server
// does. The given nodes send heartbeats meanwhile.
func (r *testController) runTicks(d time.Duration, nodes ...string) (output string) {
	out := r.flushEffects()
	for end := r.now + d; r.now < end; {
		next, ok := r.loop.NextTick()
		if !ok || next > end {
			next = end
		}
		if next <= r.now {
			r.t.Fatalf("NextTick() = %s at %s, want a later time", next, r.now)
		}
		r.advanceClock(next - r.now)
		for _, node := range nodes {
			r.sendHeartbeat(node)
		}
		got := r.flushEffects()
		for len(r.inFlight) > 0 {
			got += r.completeProposals(outcomeApplied)
		}
		if got != "" {
			out += fmt.Sprintf("at %s:\n%s", r.now, got)
		}
	}
	return out
}

func (r *testController) parseSession(word string) (node string, session uint64) {
	node, number, ok := strings.Cut(word, "/")
	session, err := strconv.ParseUint(number, 10, 64)
	if !ok || err != nil {
		r.t.Fatalf("invalid session %q, want NODE/NUMBER", word)
	}
	return node, session
}

func (r *testController) openSession(words []string) {
	node, session := r.parseSession(words[0])
	n := r.known[node]
	if n == nil {
		n = makeNode(node, 8, 0)
	}
	hello := &pb.Hello{Node: n, Protocol: compat.ProtocolVersion, ClusterId: "c-000000000001"}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "cpu":
			n.CpuMilli = 1000 * parseInt(r.t, value)
		case "gpus":
			n = makeNode(node, n.CpuMilli/1000, int(parseInt(r.t, value)))
		case "name":
			n.Name = value
		case "shared":
			n.NoSharedFolder = value == "no"
		case "leaves":
			n.Departure = &pb.Departure{DeadlineMs: parseInt(r.t, value)}
		case "host":
			n.RanksHost = value
		case "sandbox": // without a container runtime
			n.Engine = &pb.ContainerEngine{SandboxArchitecture: value}
		case "egress":
			n.BoundsNetwork = true
		case "protocol":
			hello.Protocol = uint32(parseInt(r.t, value))
		default:
			hello.Tasks = append(hello.Tasks, parseTaskReport(r.t, word))
		}
	}
	hello.Node = n
	r.known[node] = n
	r.loop.Step(controller.SessionOpened{NodeID: node, Session: session, Hello: hello}, r.now)
}

func makeNode(id string, cpus int64, gpus int) *pb.Node {
	n := &pb.Node{Id: id, Name: id, Addr: id + ":7301", BootId: "boot", CpuMilli: 1000 * cpus, MemoryBytes: 64 << 30, PortMin: 20000, PortMax: 20099}
	for i := range gpus {
		n.Devices = append(n.Devices, &pb.Device{Id: fmt.Sprintf("%s.%d", id, i), Kind: "gpu", Vendor: "scripted", Model: "H100-80GB",
			MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(i)})
	}
	return n
}

// parseTaskReport parses TASK=STATE. The state READY means that the task is prepared but not
// started; READY:IMAGE also describes its container image. No registry has an image whose name starts with "local".
func parseTaskReport(t testing.TB, word string) *pb.TaskReport {
	t.Helper()
	id, name, ok := strings.Cut(word, "=")
	name, image, contained := strings.Cut(name, ":")
	ready, answers := name == "READY", name == "ANSWERS"
	if ready {
		name = "ASSIGNED"
	} else if answers {
		name = "RUNNING"
	}
	value, known := pb.TaskState_value["TASK_STATE_"+name]
	if !ok || !known {
		t.Fatalf("invalid task report %q, want TASK=STATE", word)
	}
	_, rest, _ := strings.Cut(id, ".e")
	epoch, err := strconv.ParseUint(strings.Split(rest, ".")[0], 10, 64)
	if err != nil {
		t.Fatalf("invalid task ID %q, want JOB.eEPOCH.rRANK", id)
	}
	report := &pb.TaskReport{TaskId: id, Epoch: epoch, State: pb.TaskState(value), Ready: ready, Answers: answers}
	if report.State == pb.TaskState_TASK_STATE_FAILED {
		report.ExitCode = 1
	}
	if contained {
		report.Image = &pb.FoundImage{Id: "id-" + image}
		if !strings.HasPrefix(image, "local") {
			report.Image.Reference = "team/train@" + image
		}
	}
	return report
}

func (r *testController) reportTaskStates(words []string) {
	node, session := r.parseSession(words[0])
	ev := controller.ReportsReceived{NodeID: node, Session: session, Seq: uint64(parseInt(r.t, words[1]))}
	for _, word := range words[2:] {
		ev.Reports = append(ev.Reports, parseTaskReport(r.t, word))
	}
	r.loop.Step(ev, r.now)
}

func (r *testController) closeSession(word string) {
	node, session := r.parseSession(word)
	r.loop.Step(controller.SessionClosed{NodeID: node, Session: session}, r.now)
}

func (r *testController) sendHeartbeat(node string) {
	r.loop.Step(controller.HeartbeatReceived{NodeID: node}, r.now)
}

func submitCommand(t testing.TB, words []string) *pb.Command {
	t.Helper()
	spec := &pb.JobSpec{Name: words[0], Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50}
	role := &pb.RoleSpec{Name: "worker", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30}}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, "=")
		n := parseInt(t, value)
		switch key {
		case "count":
			role.Count = int32(n)
		case "cpu":
			role.Resources.CpuMilli = 1000 * n
		case "gpus":
			role.Resources.Gpus = int32(n)
		case "image":
			role.Image = fmt.Sprint("team/train:", n)
		case "lost":
			spec.LostAfterMs = n
		case "replace":
			spec.OnFailure = pb.OnFailure_ON_FAILURE_REPLACE
		case "spares":
			spec.Spares = int32(n)
		case "retries":
			spec.Retries = int32(n)
		case "keep":
			spec.Checkpoint = &pb.CheckpointSpec{Path: "ckpt", Keep: int32(n)}
		case "copies": // This option must follow the keep option.
			spec.Checkpoint.Copies = int32(n)
		case "every":
			spec.CheckpointEveryMs = n
		case "framework":
			spec.Framework = pb.Framework(n)
			role.Ports = []string{"http", strings.ToLower(strings.TrimPrefix(spec.Framework.String(), "FRAMEWORK_"))}
		default:
			t.Fatalf("unknown submit option %q; see submitCommand for the valid options", word)
		}
	}
	spec.Roles = []*pb.RoleSpec{role}
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "request-" + words[0], Spec: spec, User: "someone"}}}
}

func stopCommand(job string) *pb.Command {
	return &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: job, User: "someone", Reason: "asked"}}}
}

func parseInt(t testing.TB, s string) int64 {
	t.Helper()
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		t.Fatalf("invalid number %q, want a decimal integer", s)
	}
	return n
}

// formatState formats the jobs, the tasks that have allocations, and the nodes of a state.
func formatState(st *state.State) string {
	out := ""
	for j := range st.Jobs() {
		out += fmt.Sprintf("job %s %s epoch %d\n", j.Id, strings.TrimPrefix(j.State.String(), "JOB_STATE_"), j.Epoch)
	}
	for n := range st.Nodes() {
		a := st.Account(n.Id)
		out += fmt.Sprintf("node %s %s cpu %d/%d", n.Id, strings.TrimPrefix(n.State.String(), "NODE_STATE_"), a.CpuAllocated, a.CpuCapacity)
		for t := range st.NodeTasks(n.Id) {
			out += fmt.Sprintf(" %s=%s", t.Id, shortStateName(t.State))
		}
		out += "\n"
	}
	return out
}

func shortStateName(s pb.TaskState) string { return strings.TrimPrefix(s.String(), "TASK_STATE_") }
