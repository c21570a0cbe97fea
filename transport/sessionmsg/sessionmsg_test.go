package sessionmsg

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// largeDesired returns a full desired state with 700 KiB for each task and 1 KiB for each
// checkpoint that the node must store (a holding).
func largeDesired(tasks, holdings int) *pb.Desired {
	role := &pb.RoleSpec{Name: "main", Command: []string{"true"}, Env: map[string]string{"V": strings.Repeat("x", 700<<10)}}
	d := &pb.Desired{Index: 7, Full: true, Forget: []string{"old"}, Strays: []string{"stray"}, Holdings: &pb.Holdings{}}
	for i := range tasks {
		d.Assignments = append(d.Assignments, &pb.Assignment{Task: &pb.Task{Id: fmt.Sprint("task-", i)}, Role: role})
	}
	origin := strings.Repeat("y", 1<<10)
	for i := range holdings {
		d.Holdings.Holdings = append(d.Holdings.Holdings, &pb.Holding{Checkpoint: &pb.Checkpoint{Step: int64(i), Origin: origin}})
	}
	return d
}

func split(t *testing.T, s *DesiredSplitter, d *pb.Desired) []*pb.Desired {
	t.Helper()
	before := proto.CloneOf(d)
	parts, err := s.Split(d)
	if err != nil || !proto.Equal(d, before) {
		t.Fatalf("Split failed or modified its argument: %v", err)
	}
	if parts == nil {
		parts = []*pb.Desired{d}
	}
	for i, part := range parts {
		if size := proto.Size(&pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: part}}); size > transport.MaxMessageBytes {
			t.Fatalf("part %d has %d bytes", i, size)
		}
	}
	return parts
}

func TestDesiredStateSplitIntoMessagesReassemblesToOriginal(t *testing.T) {
	withoutHoldings := largeDesired(30, 0)
	withoutHoldings.Holdings = nil
	splitter, joiner := NewDesiredSplitter(&pb.Hello{AcceptsDesiredParts: true}), DesiredJoiner{}
	for n, d := range []*pb.Desired{largeDesired(30, 20000), largeDesired(1, 1), largeDesired(30, 0), largeDesired(0, 20000), withoutHoldings} {
		parts := split(t, splitter, d)
		for i, part := range parts {
			got := joiner.Add(proto.CloneOf(part))
			if isLast := i == len(parts)-1; isLast && !proto.Equal(got, d) || !isLast && got != nil {
				t.Fatalf("state %d: wrong result after part %d of %d", n, i+1, len(parts))
			}
		}
	}
}

func TestMessageSplitForOldAgentKeepsTasksAndAssignmentsIntact(t *testing.T) {
	d, hello := largeDesired(60, 20000), &pb.Hello{}
	running := map[string]bool{}
	for _, a := range d.Assignments[:40] {
		hello.Tasks, running[a.Task.Id] = append(hello.Tasks, &pb.TaskReport{TaskId: a.Task.Id}), true
	}
	splitter, desired := NewDesiredSplitter(hello), map[string]*pb.Assignment{}
	for i, update := range split(t, splitter, d) {
		if update.Full != (i == 0) || update.Continues || update.Holdings != nil || update.Index != d.Index {
			t.Fatalf("update %d: full %v, continues %v, %d holdings, index %d", i, update.Full, update.Continues, len(update.Holdings.GetHoldings()), update.Index)
		}
		for _, a := range update.Assignments {
			if desired[a.Task.Id] = a; !running[a.Task.Id] && len(a.Role.Env) == 0 {
				t.Fatalf("%s would start without its environment", a.Task.Id)
			}
		}
		for id := range running {
			if desired[id] == nil {
				t.Fatalf("update %d stops %s", i, id)
			}
		}
	}
	for _, a := range d.Assignments {
		if !proto.Equal(desired[a.Task.Id], a) {
			t.Errorf("the assignment of %s is incomplete", a.Task.Id)
		}
	}
	if _, err := splitter.Split(d); !errors.Is(err, ErrTooLarge) {
		t.Errorf("a second full state returned %v, want ErrTooLarge", err)
	}
	if first := split(t, NewDesiredSplitter(hello), largeDesired(60, 10))[0]; len(first.Holdings.GetHoldings()) != 10 {
		t.Error("holdings that fit were left out")
	}
}

func TestLargeAgentMessagesStayWithinSizeLimit(t *testing.T) {
	const count = 20000
	text := strings.Repeat("€", 400)
	hello, telemetry, transfers := &pb.Hello{ClusterId: "c"}, &pb.Telemetry{Node: &pb.NodeSample{}}, &pb.Transfers{}
	for i := range count {
		hello.Tasks = append(hello.Tasks, &pb.TaskReport{TaskId: fmt.Sprint(i), ExitCode: 3, Reason: "x" + text})
		telemetry.Progress = append(telemetry.Progress, &pb.Progress{TaskId: fmt.Sprint(i), Warning: text})
		transfers.Transfers = append(transfers.Transfers, &pb.Transfer{Reason: text, Background: i < count-1})
	}
	fit := func(m *pb.AgentMessage) []*pb.AgentMessage {
		parts := FitAgentMessage(m)
		for _, part := range parts {
			if encoded, err := proto.Marshal(part); err != nil || len(encoded) > transport.MaxMessageBytes {
				t.Fatalf("a part has %d bytes: %v", len(encoded), err)
			}
		}
		return parts
	}
	if got := fit(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}})[0].GetHello(); len(got.Tasks) != count || got.Tasks[0].ExitCode != 3 || got.ClusterId != "c" {
		t.Error("the hello lost tasks or fields")
	}
	if got := fit(&pb.AgentMessage{Message: &pb.AgentMessage_Transfers{Transfers: transfers}})[0].GetTransfers(); got.Transfers[0].Background {
		t.Error("the foreground transfer is not reported first")
	}
	joined := &pb.Telemetry{}
	for _, part := range fit(&pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: telemetry}}) {
		proto.Merge(joined, part.GetTelemetry())
	}
	if !proto.Equal(joined, telemetry) {
		t.Error("the parts of the telemetry differ from the whole")
	}
}
