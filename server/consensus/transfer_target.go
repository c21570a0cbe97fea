package consensus

import (
	"context"
	"time"

	pb "llmos/proto/llmos/v1"
)

// This file picks the target of a leadership transfer. Raft would pick any server with a complete
// log. However, a new leader cannot serve until it has applied the whole log, and during a rolling
// restart one server has only just started replaying.

const (
	maxAppliedLag        = 8 // entries; a follower learns of a commit only with the next entry
	transferProbeTimeout = 500 * time.Millisecond
)

// PickTransferTarget returns the first candidate to report an applied index close to leaderIndex,
// or else the candidate with the highest applied index. It returns "" if no candidate responds in
// time.
func PickTransferTarget(candidates []string, leaderIndex uint64, getStatus func(ctx context.Context, id string) (*pb.ClusterStatus, error)) string {
	ctx, cancel := context.WithTimeout(context.Background(), transferProbeTimeout)
	defer cancel()
	responses := fetchStatuses(ctx, candidates, getStatus)
	var best statusResponse
	for range candidates {
		response := <-responses
		if response.err != nil || response.progress.applied < best.progress.applied {
			continue
		}
		best = response
		if best.progress.applied+maxAppliedLag >= leaderIndex {
			break
		}
	}
	return best.serverID
}
