package agent

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"llmos/agent/departure"
	"llmos/agent/nodestatus"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// departureServerTimeout is how long a departing node waits for a message from the servers before it
// reports them as unreachable. It is longer than a leader election.
const departureServerTimeout = 15 * time.Second

// departureMonitor passes the notice of `llmos agent leave` to the servers and the supervisor, and
// reports the progress back to the command.
type departureMonitor struct {
	dir        departure.Dir
	node       *nodestatus.NodeRecord
	supervisor *supervisor
	log        *slog.Logger
	progress   atomic.Pointer[pb.DepartureProgress] // latest message from the leader

	notice  departure.Notice // zero if the host is not departing
	written departure.Progress
}

// newDepartureMonitor applies the current notice before it returns. The first session of a restarted
// agent would otherwise end the node's drain.
func newDepartureMonitor(dir departure.Dir, node *nodestatus.NodeRecord, sup *supervisor, log *slog.Logger) *departureMonitor {
	m := &departureMonitor{dir: dir, node: node, supervisor: sup, log: log}
	if n := dir.Notice(time.Now()); !n.Deadline.IsZero() {
		sup.departure = m.setNotice(n)
	}
	return m
}

// run follows the notice until ctx is canceled. It polls only during a departure.
func (m *departureMonitor) run(ctx context.Context) {
	changed := make(chan struct{}, 1)
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { m.dir.Watch(ctx, changed) })
	for {
		var poll <-chan time.Time
		if !m.notice.Deadline.IsZero() {
			m.writeProgress()
			poll = time.After(departure.PollInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-poll:
		}
		if n := m.dir.Notice(time.Now()); !n.Deadline.Equal(m.notice.Deadline) {
			m.supervisor.post(departureEvent{m.setNotice(n)})
		}
	}
}

// setNotice reports n to the servers, and returns the limits that n sets for the node's tasks.
func (m *departureMonitor) setNotice(n departure.Notice) reconcile.Departure {
	m.notice = n
	if n.Deadline.IsZero() {
		m.log.Info("the departure was canceled or has expired; the node accepts tasks again")
		m.node.Update(func(node *pb.Node) { node.Departure = nil })
		return reconcile.Departure{}
	}
	m.log.Info("the host is about to shut down; draining the node", "deadline", n.Deadline, "reason", n.Reason)
	m.node.Update(func(node *pb.Node) {
		node.Departure = &pb.Departure{DeadlineMs: n.Deadline.UnixMilli(), Reason: n.Reason}
	})
	return reconcile.Departure{StopAt: n.StopAt(), KillAt: n.KillAt()}
}

// writeProgress publishes the progress if it has changed.
func (m *departureMonitor) writeProgress() {
	p := departure.Progress{DeadlineMS: m.notice.Deadline.UnixMilli(),
		Unreachable: time.Since(*m.supervisor.lastServerContact.Load()) > departureServerTimeout}
	for _, r := range m.supervisor.taskReports() {
		if s := r.GetState(); s == pb.TaskState_TASK_STATE_ASSIGNED || s == pb.TaskState_TASK_STATE_RUNNING {
			p.Tasks++
		}
	}
	if leader := m.progress.Load(); leader.GetDeadlineMs() == p.DeadlineMS {
		p.Drained, p.Tasks, p.ToCopy, p.NoTarget = true, max(p.Tasks, int(leader.Tasks)), leader.ToCopy, leader.NoTarget
		p.Stays = leader.Stays
	}
	if p == m.written {
		return
	}
	m.written = p
	if err := m.dir.WriteProgress(p); err != nil {
		m.log.Warn("failed to record the progress of the departure", "error", err)
	}
}
