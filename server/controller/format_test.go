package controller_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/transport/sessionmsg"
)

func (r *testController) formatEffect(effect controller.Effect) string {
	switch e := effect.(type) {
	case controller.ProposeCommands:
		var parts []string
		for _, c := range e.Commands {
			parts = append(parts, formatCommand(c))
		}
		return fmt.Sprintf("propose %d: %s\n", e.ID, strings.Join(parts, "; "))
	case controller.SendMessage:
		return fmt.Sprintf("send %s/%d: %s\n", e.NodeID, e.Session, formatMessage(r.withCompleteHoldings(e)))
	case controller.ImportImage:
		return fmt.Sprintf("import %d: %s on %s\n", e.ID, e.Request.Image, e.NodeID)
	case controller.CancelImport:
		return fmt.Sprintf("cancel import %d\n", e.ID)
	case controller.SendRoute:
		return formatRoute(e)
	case controller.CloseSession:
		return fmt.Sprintf("close %s/%d: %s\n", e.NodeID, e.Session, e.Fault.Message)
	}
	r.t.Fatalf("formatEffect() got the effect type %T, want a type that it can format", effect)
	return ""
}

func formatCommand(c *pb.Command) string {
	switch op := c.Op.(type) {
	case *pb.Command_RecordImage:
		r := op.RecordImage
		return fmt.Sprintf("record %d images for %v, problem %q, fails %t", len(r.Images), r.JobIds, r.Problem, r.FailsJobs)
	case *pb.Command_RegisterNode:
		return "register " + op.RegisterNode.Node.Id
	case *pb.Command_SetNodeState:
		return fmt.Sprintf("set %s %s (%s)", op.SetNodeState.NodeId, strings.TrimPrefix(op.SetNodeState.State.String(), "NODE_STATE_"), op.SetNodeState.Reason)
	case *pb.Command_ReportTasks:
		return fmt.Sprintf("report %s %s", op.ReportTasks.NodeId, formatReports(op.ReportTasks.Reports))
	case *pb.Command_LoseTasks:
		return fmt.Sprintf("lose %s %v (%s)", op.LoseTasks.NodeId, op.LoseTasks.TaskIds, op.LoseTasks.Reason)
	case *pb.Command_ApplyPlan:
		var gangs []string
		for _, g := range op.ApplyPlan.Gangs {
			text := fmt.Sprintf("%s.e%d", g.JobId, g.Epoch)
			for _, task := range g.Tasks {
				text += " " + task.NodeId
				for _, d := range task.Devices {
					text += "[" + d.DeviceId + "]"
				}
			}
			gangs = append(gangs, text)
		}
		for _, e := range op.ApplyPlan.Evictions {
			gangs = append(gangs, fmt.Sprintf("stop %s.e%d (%s: %s)", e.JobId, e.Epoch, strings.TrimPrefix(e.Kind.String(), "EVICTION_KIND_"), e.Reason))
		}
		for _, claim := range op.ApplyPlan.Claims {
			text := "keep for " + claim.JobId
			for _, slot := range claim.Claim.GetSlots() {
				text += " " + slot.NodeId
			}
			gangs = append(gangs, text)
		}
		return "plan " + strings.Join(gangs, ", ")
	case *pb.Command_FireCron:
		return fmt.Sprintf("fire %s for %s", op.FireCron.JobId, time.UnixMilli(op.FireCron.DueMs).UTC().Format(time.TimeOnly))
	case *pb.Command_LapseClaims:
		return fmt.Sprintf("lapse %v", op.LapseClaims.JobIds)
	case *pb.Command_StopJob:
		return fmt.Sprintf("stop %s failed=%v (%s)", op.StopJob.JobId, op.StopJob.Failed, op.StopJob.Reason)
	case *pb.Command_VerifyHash:
		return fmt.Sprintf("verify %d", op.VerifyHash.Index)
	case *pb.Command_RegisterCheckpoint:
		return "register " + formatCheckpoint(op.RegisterCheckpoint.Checkpoint) + " on " + op.RegisterCheckpoint.NodeId
	case *pb.Command_LoseCheckpoint:
		return "lose " + formatCheckpoint(op.LoseCheckpoint.Checkpoint) + " on " + op.LoseCheckpoint.NodeId
	case *pb.Command_ChangeReplicas:
		return "replicas " + formatReplicaChange(op.ChangeReplicas)
	case *pb.Command_ChargeTokens:
		text := "charge"
		for _, c := range op.ChargeTokens.Charges {
			text += fmt.Sprintf(" %s/%s/%d %d requests %d+%d tokens", c.Queue, c.User, c.Day, c.Requests, c.PromptTokens, c.CompletionTokens)
		}
		return text
	case *pb.Command_ChargeGpuMeters:
		text := "charge GPUs"
		for _, r := range op.ChargeGpuMeters.Readings {
			text += fmt.Sprintf(" %s/%d %d ms", r.TaskId, r.Meter.StartMs, r.Meter.MeasuredMs)
		}
		return text
	case *pb.Command_ReportIdleGpus:
		return fmt.Sprintf("idle GPUs of %s for %d ms", op.ReportIdleGpus.JobId, op.ReportIdleGpus.IdleMs)
	case *pb.Command_KeepLogs:
		return fmt.Sprintf("keep logs of %s.e%d", op.KeepLogs.JobId, op.KeepLogs.Epoch)
	case *pb.Command_PruneCheckpoints:
		return "prune " + op.PruneCheckpoints.JobId
	case *pb.Command_PublishArtifact:
		return "publish " + op.PublishArtifact.Version.Artifact + " on " + op.PublishArtifact.NodeId
	case *pb.Command_HoldArtifact:
		return fmt.Sprintf("hold %s@%d on %s, lost %v", op.HoldArtifact.Artifact, op.HoldArtifact.Version, op.HoldArtifact.NodeId, op.HoldArtifact.Lost)
	case *pb.Command_Collect:
		return "collect"
	}
	return fmt.Sprintf("%T", c.Op)
}

func formatReplicaChange(c *pb.ChangeReplicas) string {
	text := c.JobId
	if c.Replicas >= 0 {
		text += fmt.Sprintf(" %d wanted", c.Replicas)
	}
	if c.Start+c.StartPrevious > 0 {
		text += fmt.Sprintf(" start %d+%d", c.Start, c.StartPrevious)
	}
	for _, part := range []struct {
		word string
		ids  []string
	}{{"retire", c.Retire}, {"stop", c.Stop}} {
		if len(part.ids) > 0 {
			text += fmt.Sprintf(" %s %v", part.word, part.ids)
		}
	}
	if c.Back {
		text += " back"
	}
	if c.Rollout != pb.RolloutState_ROLLOUT_STATE_UNSPECIFIED {
		text += " " + strings.TrimPrefix(c.Rollout.String(), "ROLLOUT_STATE_")
	}
	return text + " (" + c.Reason + ")"
}

func formatServiceView(v *pb.ServiceView) string {
	return fmt.Sprintf("%d ready, %d outstanding, %d waiting, %.1f requests/s, %.1f tokens/s, %.2f failed; %s\n", v.GetReady(), v.GetOutstanding(), v.GetWaiting(),
		v.GetRequestsPerS(), v.GetTokensPerS(), v.GetFailedShare(), v.GetNext())
}

// sendTrafficReport sends a gateway traffic report, written in prototext, to the controller.
func (r *testController) sendTrafficReport(text string) (output string) {
	req := &pb.ReportTrafficRequest{}
	if err := prototext.Unmarshal([]byte(text), req); err != nil {
		r.t.Fatalf("cannot parse the traffic report %q: %v", text, err)
	}
	return fmt.Sprintf("%d gateways\n", r.loop.ReportTraffic(req).Gateways) + r.flushEffects()
}

func formatReports(reports []*pb.TaskReport) string {
	var parts []string
	for _, report := range reports {
		parts = append(parts, report.TaskId+"="+shortStateName(report.State))
	}
	return strings.Join(parts, " ")
}

func formatMessage(m *pb.ServerMessage) string {
	switch m := m.Message.(type) {
	case *pb.ServerMessage_Welcome:
		return fmt.Sprintf("welcome of %s, heartbeat %d ms", m.Welcome.LeaderId, m.Welcome.HeartbeatMs)
	case *pb.ServerMessage_Departure:
		return fmt.Sprintf("departure: %d tasks, to copy %q, no target %t", m.Departure.Tasks, m.Departure.ToCopy, m.Departure.NoTarget)
	case *pb.ServerMessage_Acknowledge:
		return fmt.Sprintf("acknowledge %d", m.Acknowledge.Seq)
	case *pb.ServerMessage_Volumes:
		return fmt.Sprintf("%d volumes", len(m.Volumes.Orders))
	case *pb.ServerMessage_Desired:
		kind := "changes"
		if m.Desired.Full {
			kind = "everything"
		}
		text := fmt.Sprintf("%s at %d:", kind, m.Desired.Index)
		for _, a := range m.Desired.Assignments {
			text += fmt.Sprintf(" %s=%s", a.Task.Id, strings.TrimPrefix(a.Task.Desired.String(), "TASK_DESIRED_"))
			if a.Role == nil || a.Allocation == nil || a.Attempt == nil || string(a.AttemptKey) != fmt.Sprintf("%s/%064d", a.Task.JobId, a.Task.Epoch) {
				text += "(incomplete)"
			}
			if a.Park {
				text += " parks"
			}
			if a.Hold {
				text += " held"
			}
			if a.Image != nil {
				text += " with image " + a.Image.Reference
			}
			if a.Resume != nil {
				text += " from " + formatHolding(a.Resume)
			}
			for _, in := range a.Inputs {
				text += fmt.Sprintf(" takes %s", formatHolding(in.Content))
				if in.Parts > 0 {
					text += fmt.Sprintf(" part %d/%d", in.Part, in.Parts)
				}
			}
			for _, out := range a.Outputs {
				text += " leaves " + out.Artifact
			}
			for rank, p := range a.Peers {
				text += fmt.Sprintf(" %d:%s.%d@%s:%d", rank, p.Role, p.Index, p.Host, p.Port)
			}
			if len(a.NeighbourDevices) > 0 {
				text += " beside " + strings.Join(a.NeighbourDevices, ",")
			}
		}
		if len(m.Desired.Forget) > 0 {
			slices.Sort(m.Desired.Forget)
			text += fmt.Sprintf(" forget %v", m.Desired.Forget)
		}
		if h := m.Desired.Holdings; h != nil && (!m.Desired.Full || len(h.Holdings) > 0) {
			text += " hold"
			for _, one := range h.Holdings {
				text += " [" + formatHolding(one) + "]"
			}
		}
		return text
	}
	return "nothing"
}

// parseCommand parses a Raft command from prototext.
func parseCommand(t testing.TB, text string) *pb.Command {
	t.Helper()
	c := &pb.Command{}
	if err := prototext.Unmarshal([]byte(text), c); err != nil {
		t.Fatalf("cannot parse the Raft command %q: %v", text, err)
	}
	return c
}

// parseProgress parses TASK STEP/STEPS [MiB] into a progress report that is timestamped with the
// fake clock.
func (r *testController) parseProgress(words []string) *pb.Progress {
	done, all, _ := strings.Cut(words[1], "/")
	p := &pb.Progress{TaskId: words[0], Step: parseInt(r.t, done), Steps: parseInt(r.t, all), TimeMs: startTimeMS + r.now.Milliseconds()}
	if len(words) > 2 {
		p.Sample = &pb.Sample{TimeMs: p.TimeMs, MemoryBytes: parseInt(r.t, words[2]) << 20}
	}
	return p
}

func formatPlan(p *pb.PlanJobResponse) string {
	text := "would wait: " + p.Explanation.GetReason()
	if p.StartsNow {
		text = "would start on"
		for _, t := range p.Tasks {
			text += fmt.Sprintf(" %s as %s %v", t.NodeName, t.Role, t.DeviceIds)
		}
	}
	if len(p.Evicts) > 0 {
		text += fmt.Sprintf("; stopping %v", p.Evicts)
	}
	return text + "\n"
}

func formatForecast(f *pb.Forecast) string {
	text := ""
	for _, s := range f.Series {
		last := s.Band[len(s.Band)-1]
		text += fmt.Sprintf("%s: %d samples, significant %v, in an hour %.0f MiB (%.0f to %.0f), asked for %.0f\n", s.Resource, len(s.Samples),
			s.Significant, last.Mean/(1<<20), last.Low/(1<<20), last.High/(1<<20), s.Request/(1<<20))
	}
	return text
}

// withCompleteHoldings returns a message as the agent sees it after applying a partial list of holdings.
func (r *testController) withCompleteHoldings(e controller.SendMessage) *pb.ServerMessage {
	if e.Message.GetDesired() == nil {
		return e.Message
	}
	if r.joiners[e.NodeID] == nil {
		r.joiners[e.NodeID] = &sessionmsg.DesiredJoiner{}
	}
	desired := r.joiners[e.NodeID].Add(proto.CloneOf(e.Message.GetDesired()))
	return &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: desired}}
}
