package consensus

import (
	"context"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/raftrecovery"
)

const (
	candidateProbeTimeout = 200 * time.Millisecond // for a voter's status; shorter than campaignStagger
	maxSkippedPreVotes    = 3                      // for each voter and term
)

// logProgress describes how much of the log a server has stored and applied.
type logProgress struct {
	last    raftrecovery.LogPosition
	applied uint64
}

func (p logProgress) isReplaying() bool { return p.applied+maxAppliedLag < p.last.Index }

// isBetterCandidateThan reports whether a server at p should lead instead of a server at other. The
// stored log takes precedence, because a server never votes for a candidate with a shorter log.
func (p logProgress) isBetterCandidateThan(other logProgress) bool {
	if p.last != other.last {
		return other.last.Before(p.last)
	}
	return p.applied > other.applied+maxAppliedLag
}

// candidacy makes a server that is replaying its log yield elections to a better candidate. Raft
// compares only the stored logs, but a leader serves nothing until it has applied its whole log.
//
// A server yields only to a voter that responds and is strictly better. The best server of a quorum
// therefore always campaigns, even if all servers are replaying. Voting is not restricted.
type candidacy struct {
	progress    func() logProgress
	fetchStatus func(ctx context.Context, id string) (*pb.ClusterStatus, error)

	mu       sync.Mutex
	term     uint64
	preVotes map[string]int // pre-vote attempts in term, by voter ID
}

// findBetterCandidate returns one of voters to which this server should yield, or "" if there is none.
// It contacts the voters only while this server is replaying its log.
func (c *candidacy) findBetterCandidate(ctx context.Context, voters []string) string {
	own := c.progress()
	if !own.isReplaying() {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, candidateProbeTimeout)
	defer cancel()
	responses := fetchStatuses(ctx, voters, c.fetchStatus)
	bestID := ""
	best := own
	for range voters {
		response := <-responses
		if response.err != nil || !response.progress.isBetterCandidateThan(best) {
			continue
		}
		bestID = response.serverID
		best = response.progress
		if !best.isReplaying() {
			break
		}
	}
	return bestID
}

// skipsPreVote reports whether this server should omit its pre-vote request to voter. The number of
// omissions is limited, because a better candidate may be unable to reach a quorum.
func (c *candidacy) skipsPreVote(ctx context.Context, voter string, term uint64) bool {
	if c.countPreVote(voter, term) > maxSkippedPreVotes {
		return false
	}
	return c.findBetterCandidate(ctx, []string{voter}) != ""
}

// countPreVote records a pre-vote attempt and returns the number of attempts for the voter in term.
func (c *candidacy) countPreVote(voter string, term uint64) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.preVotes == nil || term > c.term {
		c.term = term
		c.preVotes = map[string]int{}
	}
	c.preVotes[voter]++
	return c.preVotes[voter]
}

type statusResponse struct {
	serverID string
	progress logProgress
	err      error
}

// fetchStatuses queries the servers concurrently. The channel receives one response for each server.
func fetchStatuses(ctx context.Context, ids []string, fetch func(context.Context, string) (*pb.ClusterStatus, error)) <-chan statusResponse {
	responses := make(chan statusResponse, len(ids))
	for _, id := range ids {
		go func() {
			status, err := fetch(ctx, id)
			last := raftrecovery.LogPosition{Term: status.GetLastLogTerm(), Index: status.GetLastLogIndex()}
			responses <- statusResponse{id, logProgress{last, status.GetAppliedIndex()}, err}
		}()
	}
	return responses
}
