package logstore

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

func newNodeLogs(t *testing.T, id string) *Replicator {
	dir := t.TempDir()
	site := taskenv.Site{NodeID: id, NodeName: id, TasksDir: filepath.Join(dir, "tasks")}
	r, err := NewReplicator(ReplicatorOptions{Dir: dir, Site: site, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// directHeir calls an heir without a network.
type directHeir struct {
	heir   *Replicator
	sender string
}

func (d directHeir) AppendInherited(ctx context.Context, origin string, piece *pb.LogPiece) (int64, error) {
	if err := d.heir.checkHandover(d.sender, &pb.KeepLogsRequest{OriginNodeId: origin, Pieces: []*pb.LogPiece{piece}}); err != nil {
		return 0, err
	}
	return d.heir.local.appendPiece(ctx, origin+inheritedSuffix, piece)
}

func (directHeir) Close() error { return nil }

// handOverTo hands over the logs of sender. The first heir is unreachable.
func handOverTo(t *testing.T, sender, heir *Replicator, inService ...string) (remaining int32) {
	order := &pb.LogHandover{DrainSinceMs: 1, InService: inService, Heirs: []*pb.LogPeer{{NodeId: "n-down"}, {NodeId: heir.Site.NodeID}}}
	remaining, err := sender.handOver(t.Context(), order, func(peer *pb.LogPeer) (heirConn, error) {
		if peer.NodeId == "n-down" {
			return nil, errors.New("unreachable")
		}
		return directHeir{heir, sender.Site.NodeID}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return remaining
}

func readInherited(r *Replicator) (text string, ended bool) {
	var out strings.Builder
	from := readPosition{Node: "n-1" + inheritedSuffix, Queue: "a/b", Task: "j-1.e1.r0"}
	_, ended, _ = r.local.readLog(context.Background(), from, func(c *pb.LogChunk) error {
		out.Write(c.Data)
		return nil
	})
	return out.String(), ended
}

func storeReplica(t *testing.T, r *Replicator, text string, end bool) {
	const pieceBytes = 100_000
	for at := 0; at < len(text); at += pieceBytes {
		next := min(at+pieceBytes, len(text))
		piece := newLogPiece(t, int64(at), text[at:next], end && next == len(text))
		if _, err := r.local.appendPiece(t.Context(), "n-1", piece); err != nil {
			t.Fatal(err)
		}
	}
}

func TestReplicaPassesFromHeirToHeir(t *testing.T) {
	text := strings.Repeat("a line of output\n", 100_000)
	behind, holder, first, second := newNodeLogs(t, "n-2"), newNodeLogs(t, "n-3"), newNodeLogs(t, "n-4"), newNodeLogs(t, "n-5")
	storeReplica(t, behind, text[:1001], false)
	storeReplica(t, holder, text, true)
	first.SetHandoverSenders([]*pb.LogPeer{{NodeId: "n-2"}, {NodeId: "n-3"}})
	second.SetHandoverSenders([]*pb.LogPeer{{NodeId: "n-4", Queues: []string{"a"}}})

	if remaining := handOverTo(t, holder, first, "n-1"); remaining != 0 {
		t.Errorf("%d logs remain, want 0", remaining)
	}
	if got, _ := readInherited(first); got != "" {
		t.Errorf("the heir has %d bytes of a log whose node is in service, want none", len(got))
	}
	for _, step := range [][2]*Replicator{{behind, first}, {holder, first}, {behind, first}, {first, second}} {
		if remaining := handOverTo(t, step[0], step[1]); remaining != 0 {
			t.Errorf("%d logs remain on %s, want 0", remaining, step[0].Site.NodeID)
		}
	}
	if got, ended := readInherited(second); got != text || !ended {
		t.Errorf("the last heir has %d bytes (complete: %t), want the whole log of %d bytes", len(got), ended, len(text))
	}
	restarted, err := NewReplicator(second.ReplicatorOptions)
	if err != nil || !restarted.HasInheritedLogs() {
		t.Errorf("after a restart, HasInheritedLogs() is false (error: %v), want true", err)
	}
}

func TestHeirAcceptsOnlyAssignedSendersAndTheirQueues(t *testing.T) {
	holder, heir := newNodeLogs(t, "n-2"), newNodeLogs(t, "n-3")
	storeReplica(t, holder, "output\n", true)
	for _, senders := range [][]*pb.LogPeer{nil, {{NodeId: "n-2", Queues: []string{"other"}}}} {
		heir.SetHandoverSenders(senders)
		remaining := handOverTo(t, holder, heir)
		if got, _ := readInherited(heir); remaining != 1 || got != "" {
			t.Errorf("with the senders %v, %d logs remain and the heir has %q, want a rejected log", senders, remaining, got)
		}
	}
}
