package sessionmsg

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// newLargeDesiredState returns a full desired state with 700 KiB for each task and 1 KiB for each
// checkpoint that the node must store (a holding).
func newLargeDesiredState(tasks, holdings int) *pb.Desired {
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

func mustSplit(t *testing.T, d *pb.Desired) []*pb.Desired {
	t.Helper()
	before := proto.CloneOf(d)
	parts := SplitDesired(d)
	if !proto.Equal(d, before) {
		t.Fatal("SplitDesired() modified its argument")
	}
	for i, part := range parts {
		if size := proto.Size(&pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: part}}); size > transport.MaxMessageBytes {
			t.Fatalf("Split() part %d has %d bytes, want at most %d", i, size, transport.MaxMessageBytes)
		}
	}
	return parts
}

func TestDesiredStateSplitIntoMessagesReassemblesToOriginal(t *testing.T) {
	withoutHoldings := newLargeDesiredState(30, 0)
	withoutHoldings.Holdings = nil
	var joiner DesiredJoiner
	for n, d := range []*pb.Desired{newLargeDesiredState(30, 20000), newLargeDesiredState(1, 1), newLargeDesiredState(30, 0), newLargeDesiredState(0, 20000), withoutHoldings} {
		parts := mustSplit(t, d)
		for i, part := range parts {
			got := joiner.Add(proto.CloneOf(part))
			if isLast := i == len(parts)-1; isLast && !proto.Equal(got, d) || !isLast && got != nil {
				t.Fatalf("state %d: Add() returned the wrong result for part %d of %d, want nil before the last part and then the original state", n, i+1, len(parts))
			}
		}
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
				t.Fatalf("FitAgentMessage() returned a part of %d bytes (error %v), want at most %d", len(encoded), err, transport.MaxMessageBytes)
			}
		}
		return parts
	}
	if got := fit(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}})[0].GetHello(); len(got.Tasks) != count || got.Tasks[0].ExitCode != 3 || got.ClusterId != "c" {
		t.Error("FitAgentMessage() dropped tasks or fields from the Hello, want all tasks, exit codes and the cluster ID")
	}
	if got := fit(&pb.AgentMessage{Message: &pb.AgentMessage_Transfers{Transfers: transfers}})[0].GetTransfers(); got.Transfers[0].Background {
		t.Error("FitAgentMessage() lists a background transfer first, want the foreground transfer")
	}
	joined := &pb.Telemetry{}
	for _, part := range fit(&pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: telemetry}}) {
		proto.Merge(joined, part.GetTelemetry())
	}
	if !proto.Equal(joined, telemetry) {
		t.Error("the merged parts from FitAgentMessage() differ from the telemetry, want the original message")
	}
}
