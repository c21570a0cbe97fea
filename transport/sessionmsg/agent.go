package sessionmsg

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// maxAgentMessageBytes leaves room below the gRPC limit for the fields outside a message's list.
const maxAgentMessageBytes = transport.MaxMessageBytes - partBytes

// shortTextBytes is the length to which an oversized hello cuts the texts of its task reports.
const shortTextBytes = 48

// FitAgentMessage returns the messages to send instead of m, or nil if m can be sent as it is. It
// does not modify m. Servers of every release understand the result.
//
// Only a hello, telemetry and a transfer report can be too large. The outbox bounds task reports.
func FitAgentMessage(m *pb.AgentMessage) []*pb.AgentMessage {
	if m.GetHello() == nil && m.GetTelemetry() == nil && m.GetTransfers() == nil || proto.Size(m) <= maxAgentMessageBytes {
		return nil
	}
	switch {
	case m.GetHello() != nil:
		return []*pb.AgentMessage{{Message: &pb.AgentMessage_Hello{Hello: shortenHello(m.GetHello())}}}
	case m.GetTransfers() != nil:
		return []*pb.AgentMessage{{Message: &pb.AgentMessage_Transfers{Transfers: shortenTransfers(m.GetTransfers())}}}
	}
	parts := []*pb.AgentMessage{{Message: &pb.AgentMessage_Telemetry{Telemetry: without(m.GetTelemetry(), "progress")}}}
	for run := range chunks(m.GetTelemetry().Progress) {
		parts = append(parts, &pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: &pb.Telemetry{Progress: run}}})
	}
	return parts
}

// shortenHello cuts the texts of the task reports. A hello cannot be split, because the leader
// reports unlisted tasks as lost.
func shortenHello(hello *pb.Hello) *pb.Hello {
	short := without(hello, "tasks")
	for _, r := range hello.Tasks {
		r = without(r)
		r.Reason, r.Unkept = shortenText(r.Reason), shortenText(r.Unkept)
		r.FilesNotice = shortenText(r.FilesNotice)
		r.InputWarning = shortenText(r.InputWarning)
		r.Network = nil
		short.Tasks = append(short.Tasks, r)
	}
	return short
}

func shortenText(text string) string {
	if len(text) <= shortTextBytes {
		return text
	}
	return strings.ToValidUTF8(text[:shortTextBytes], "") + "..."
}

// shortenTransfers keeps as many transfers as fit in one part, foreground transfers first. Each
// report replaces the previous one, so the others are reported as these finish.
func shortenTransfers(report *pb.Transfers) *pb.Transfers {
	foreground := slices.DeleteFunc(slices.Clone(report.Transfers), (*pb.Transfer).GetBackground)
	background := slices.DeleteFunc(slices.Clone(report.Transfers), func(t *pb.Transfer) bool { return !t.Background })
	short := without(report, "transfers")
	for run := range chunks(append(foreground, background...)) {
		short.Transfers = run
		break
	}
	return short
}
