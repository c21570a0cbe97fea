// Package heir chooses the server to which a leader hands over. Raft would take one that has the whole log. But a leader answers
// nothing until it has applied all of that, and in a rolling restart one of the others has only just begun to.
//
// It only asks: server hands over, and goes on leading meanwhile.
package heir

import (
	"context"
	"time"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
	"llmos/server/steward"
)

const (
	behindMost = 8 // entries; a follower hears of a commit only with the next entry
	askWait    = 500 * time.Millisecond
)

// Candidates gives the IDs of the voters beside one.
func Candidates(members []steward.Member, beside string) (others []string) {
	for _, m := range members {
		if m.Voter && m.ID != beside {
			others = append(others, m.ID)
		}
	}
	return others
}

// Choose gives the first candidate that says that it has applied about as much as the leader, or else the one that has applied most.
// It is empty when none has answered in time.
func Choose(candidates []string, leaders uint64, applied func(ctx context.Context, id string) (uint64, error)) string {
	ctx, cancel := context.WithTimeout(context.Background(), askWait)
	defer cancel()
	type answer struct {
		of    string
		index uint64
		err   error
	}
	answers := make(chan answer, len(candidates))
	for _, id := range candidates {
		go func() {
			index, err := applied(ctx, id)
			answers <- answer{id, index, err}
		}()
	}
	var best answer
	for range candidates {
		if a := <-answers; a.err == nil && a.index >= best.index {
			if best = a; a.index+behindMost >= leaders {
				break
			}
		}
	}
	return best.of
}

// Asking gives what asks a server for its applied index, over the connections of dial.
func Asking(dial func(id string) (*grpc.ClientConn, error)) func(context.Context, string) (uint64, error) {
	return func(ctx context.Context, id string) (uint64, error) {
		conn, err := dial(id)
		if err != nil {
			return 0, err
		}
		status, err := pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true})
		return status.GetAppliedIndex(), err
	}
}
