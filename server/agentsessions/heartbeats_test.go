package agentsessions

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestLatestHeartbeatIsReportedOncePerNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := NewHub(noNodes)
		one, two := mustOpenSession(t, h, "n-1", AgentLocation{}), mustOpenSession(t, h, "n-2", AgentLocation{})
		begun := time.Now()
		for range 3 {
			h.RecordHeartbeat(one)
			time.Sleep(time.Second)
		}
		h.RecordHeartbeat(two)
		if got, want := h.DrainHeartbeats(), []Heartbeat{{"n-1", begun.Add(2 * time.Second)}, {"n-2", begun.Add(3 * time.Second)}}; !slices.Equal(got, want) {
			t.Errorf("DrainHeartbeats() = %v, want %v", got, want)
		}
		if got := h.DrainHeartbeats(); len(got) > 0 {
			t.Errorf("second DrainHeartbeats() = %v, want none", got)
		}
		h.RecordHeartbeat(two)
		h.RecordHeartbeat(one)
		mustOpenSession(t, h, "n-2", AgentLocation{})
		h.RecordHeartbeat(two) // The node's agent has opened a newer session.
		if got, want := h.DrainHeartbeats(), []Heartbeat{{"n-2", begun.Add(3 * time.Second)}, {"n-1", begun.Add(3 * time.Second)}}; !slices.Equal(got, want) {
			t.Errorf("DrainHeartbeats() after a session was replaced = %v, want %v", got, want)
		}
	})
}

// TestEmptyAgentReportIsAnsweredWithLastAck checks that the session answers an empty report, which
// an agent sends to check that the leader is alive, by resending the last acknowledgement.
func TestEmptyAgentReportIsAnsweredWithLastAck(t *testing.T) {
	h := NewHub(noNodes)
	s := mustOpenSession(t, h, "n-1", AgentLocation{})
	h.Send("n-1", s.Number, &pb.ServerMessage{Message: &pb.ServerMessage_Acknowledge{Acknowledge: &pb.Acknowledge{Seq: 7}}})
	<-s.Out
	for _, c := range []struct {
		what string
		r    *pb.Reports
		want bool
	}{
		{"no reports", nil, false},
		{"the last one", &pb.Reports{Seq: 7}, true},
		{"an older one", &pb.Reports{Seq: 3}, true},
		{"one that is not acknowledged", &pb.Reports{Seq: 8}, false},
		{"with a report", &pb.Reports{Seq: 7, Reports: []*pb.TaskReport{{}}}, false},
		{"with a checkpoint", &pb.Reports{Seq: 7, Checkpoints: []*pb.CheckpointReport{{}}}, false},
	} {
		if got := s.ResendAck(c.r); got != c.want {
			t.Errorf("%s: ResendAck() = %v, want %v", c.what, got, c.want)
		}
		if c.want {
			if seq := (<-s.Out).GetAcknowledge().GetSeq(); seq != 7 {
				t.Errorf("%s: ResendAck() acknowledged sequence number %d, want 7", c.what, seq)
			}
		}
	}
}
