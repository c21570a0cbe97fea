package consensus

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	pb "llmos/proto/llmos/v1"
	"llmos/server/raftrecovery"
)

const testLogLength = 1000

// newTestCandidacy simulates servers with equal logs and the given applied indexes. A status request
// to any other server fails.
func newTestCandidacy(self string, applied map[string]uint64) *candidacy {
	return &candidacy{
		progress: func() logProgress {
			return logProgress{raftrecovery.LogPosition{Index: testLogLength}, applied[self]}
		},
		fetchStatus: func(_ context.Context, id string) (*pb.ClusterStatus, error) {
			index, ok := applied[id]
			if !ok {
				return nil, errors.New("connection refused")
			}
			return &pb.ClusterStatus{LastLogIndex: testLogLength, AppliedIndex: index}, nil
		},
	}
}

func TestReplayingServerSkipsLimitedNumberOfPreVotes(t *testing.T) {
	peers := startThreePeers(t, map[string]uint64{"s-1": 100, "s-2": 500})
	behind, ahead := peers[0], peers[1]
	getsPreVote := func(from, to *testPeer, term uint64) bool {
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from.id)}
		request := &raft.RequestPreVoteRequest{RPCHeader: header, Term: term, LastLogTerm: 1, LastLogIndex: 1}
		var response raft.RequestPreVoteResponse
		if err := from.transport.RequestPreVote(raft.ServerID(to.id), "", request, &response); err != nil {
			t.Fatal(err)
		}
		return response.Granted
	}
	for _, term := range []uint64{2, 3} {
		if !getsPreVote(ahead, behind, term) {
			t.Errorf("term %d: the best replaying server got no pre-vote, want a pre-vote", term)
		}
		for attempt := range maxSkippedPreVotes + 1 {
			want := attempt == maxSkippedPreVotes
			if got := getsPreVote(behind, ahead, term); got != want {
				t.Errorf("term %d, attempt %d: Granted = %v, want %v", term, attempt, got, want)
			}
		}
	}
}

func TestReplayingServerDoesNotYieldToVoterThatCannotWin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCandidacy("self", nil)
		c.fetchStatus = func(ctx context.Context, id string) (*pb.ClusterStatus, error) {
			if id == "hung" {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return &pb.ClusterStatus{LastLogIndex: testLogLength - 1, AppliedIndex: testLogLength - 1}, nil
		}
		if got := c.findBetterCandidate(t.Context(), []string{"hung", "shorter log"}); got != "" {
			t.Errorf("findBetterCandidate() = %q, want no candidate", got)
		}
	})
}
