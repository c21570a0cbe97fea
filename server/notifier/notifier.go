// Package notifier runs on the leader, and delivers the notifications in the replicated outbox to
// webhooks and mailboxes.
//
// A notification leaves the outbox only after its receiver has accepted it. A new leader therefore
// repeats at most the last batch of its predecessor, with the same IDs. Each destination has its own
// worker, and no worker shares a connection with another worker or a lock with the controller.
//
// URLs are secrets, and so are their host names. No error of this package contains an address.
package notifier

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// scanInterval is the time between two checks for new notifications. Polling keeps the notifier off
// the path of commits.
const scanInterval = 250 * time.Millisecond

// Cluster is the leader's access to the cluster.
type Cluster struct {
	State      func() *state.State
	Now        func() time.Time
	Propose    func(context.Context, ...*pb.Command) ([]*pb.Result, error)
	Keys       Keys
	Authorizer *auth.Authorizer
	JobHider   func(*auth.Principal) *auth.JobHider
	RankArray  func(jobID string) *pb.ListRunsResponse // returns nil for an unknown array
	Log        *slog.Logger
	// Send replaces the network in a simulation. It is nil on a server.
	Send func(context.Context, *pb.Destination, Message) error
}

// Run delivers notifications until ctx is canceled.
func Run(ctx context.Context, c Cluster) {
	var workers sync.WaitGroup
	defer workers.Wait()
	tick := time.NewTicker(scanInterval)
	defer tick.Stop()
	summaries := newSummaryCache(c.RankArray)
	running := map[destinationID]bool{}
	finished := make(chan destinationID)
	for {
		select {
		case <-ctx.Done():
			return
		case id := <-finished:
			delete(running, id)
			continue
		case <-tick.C:
		}
		st := c.State()
		if st.OutboxLen() == 0 {
			continue
		}
		for d := range st.Destinations() {
			id := idOf(d)
			if d.Pending == 0 || running[id] {
				continue
			}
			running[id] = true
			workers.Go(func() {
				newWorker(c, id, summaries).run(ctx)
				select {
				case finished <- id:
				case <-ctx.Done():
				}
			})
		}
	}
}

// destinationID identifies a destination. A destination that is removed and added again has a new
// ID, so it does not inherit the backoff of its predecessor.
type destinationID struct {
	user, name string
	createdMS  int64
}

func idOf(d *pb.Destination) destinationID {
	return destinationID{user: d.User, name: d.Name, createdMS: d.CreatedMs}
}
