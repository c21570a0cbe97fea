package api

import (
	"context"
	"time"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// This file streams change notifications, so that the web console and other clients reload only the
// data that changed. Changes are found by comparing versions of the local state. Data outside the
// state, such as task progress, is not covered.

const (
	minChangeSendInterval      = 500 * time.Millisecond // between two messages
	minChangePollInterval      = 50 * time.Millisecond  // between comparisons that find no change visible to the caller
	maxJobIDsPerChange         = 100                    // per message
	changesLeaderCheckInterval = time.Second            // between checks that the cluster has a leader
	changesLeaderlessTimeout   = 10 * time.Second       // then the stream fails, as another server may be more current
)

// changeSource is the subset of Backend that streamChanges uses.
type changeSource interface {
	LocalState() *state.State
	StateChanged() <-chan struct{}
	Leader() (id, addr string, isSelf bool)
	Stopping() <-chan struct{}
	ServerID() string
}

// streamChanges calls send with the changes after state index after, until ctx ends. Earlier states
// are not kept. If after differs from the current index, the first message therefore marks
// everything as changed.
func streamChanges(ctx context.Context, src changeSource, after uint64, send func(*pb.Changes) error) error {
	poll := time.NewTicker(changesLeaderCheckInterval)
	defer poll.Stop()
	w := &changeWaiter{src: src, leaderTick: poll.C}
	var seen *state.State // nil until the first comparison
	for {
		changed, gap := src.StateChanged(), minChangePollInterval
		if now := src.LocalState(); now.Index() >= after {
			changes := &pb.Changes{Index: now.Index()}
			if seen != nil {
				diffVisibleChanges(ctx, seen, now, changes)
			} else if after == 0 || now.Index() != after {
				changes.Jobs, changes.Nodes, changes.Queues = true, true, true
			}
			if len(changes.JobIds) > 0 || changes.Jobs || changes.Nodes || changes.Queues {
				if err := send(changes); err != nil {
					return err
				}
				gap = minChangeSendInterval
			}
			seen = now
		}
		if err := w.waitForChange(ctx, changed, gap); err != nil {
			return err
		}
	}
}

// changeWaiter waits for state changes on behalf of one streamChanges call.
type changeWaiter struct {
	src        changeSource
	leaderTick <-chan time.Time
	leaderless time.Duration // how long no leader has been known
}

// waitForChange returns once gap has elapsed and changed is closed.
func (w *changeWaiter) waitForChange(ctx context.Context, changed <-chan struct{}, gap time.Duration) error {
	pause := time.NewTimer(gap)
	defer pause.Stop()
	var next <-chan struct{}
	for {
		select {
		case <-pause.C:
			next = changed
		case <-next:
			return nil
		case <-w.leaderTick:
			if id, _, _ := w.src.Leader(); id != "" {
				w.leaderless = 0
			} else if w.leaderless += changesLeaderCheckInterval; w.leaderless >= changesLeaderlessTimeout {
				return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s cannot report changes, because it has no contact with a leader", w.src.ServerID()).Hint("try another server")
			}
		case <-w.src.Stopping():
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s is stopping", w.src.ServerID()).Hint("try another server")
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// diffVisibleChanges records in changes the differences between old and now that the caller may
// see.
func diffVisibleChanges(ctx context.Context, old, now *state.State, changes *pb.Changes) {
	canSee := auth.JobVisibilityFilter(ctx)
	changes.Queues = !now.SamePolicy(old)
	changed, known := now.ChangesSince(old)
	changes.Nodes = !known || len(changed.Nodes) > 0
	if !known {
		changes.Jobs = true
		return
	}
	named := map[string]bool{}
	for _, id := range changed.Jobs {
		job := now.Job(id)
		if job == nil {
			job = old.Job(id) // the job was removed from the state
		}
		if job == nil || named[id] || !canSee(job) {
			continue
		}
		if named[id] = true; len(named) > maxJobIDsPerChange {
			changes.JobIds, changes.Jobs = nil, true
			return
		}
		changes.JobIds = append(changes.JobIds, id)
	}
}
