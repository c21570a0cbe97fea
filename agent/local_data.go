package agent

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/content"
	"llmos/agent/logstore"
	"llmos/agent/nodestatus"
	"llmos/agent/volume"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	localDataInterval = 10 * time.Second
	// Delays before another attempt to hand over the logs.
	minHandoverDelay = 100 * time.Millisecond
	maxHandoverDelay = time.Minute
	// silentHandoverFailures is the number of failed attempts that are not reported. An heir may
	// receive its instruction later than the sender.
	silentHandoverFailures = 3
	maxReportedTaskIDs     = 10
)

// localDataMonitor maintains Node.local_data, and hands over the node's logs during a drain.
type localDataMonitor struct {
	node       *nodestatus.NodeRecord
	content    *content.Manager
	endedTasks *logstore.TaskDirRetention
	logs       *logstore.Replicator
	volumes    *volume.Manager
	isIdle     func() bool // reports whether all tasks have ended and were retired
	log        *slog.Logger
	orders     chan *pb.LogHandover // holds the latest order

	mu sync.Mutex // serializes the updates of the node
}

// setOrder replaces the leader's instruction. Only the session calls setOrder.
func (m *localDataMonitor) setOrder(order *pb.LogHandover) {
	m.logs.SetHandoverSenders(order.GetSenders())
	select {
	case <-m.orders:
	default:
	}
	m.orders <- order
}

func (m *localDataMonitor) run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { runPeriodically(ctx, localDataInterval, func(time.Time) { m.refresh() }) })
	stop := func() {}
	defer func() { stop() }()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.logs.Changed():
			m.refresh()
		case <-m.endedTasks.Changed():
			m.refresh()
		case order := <-m.orders:
			stop()
			stop = m.startHandover(ctx, order)
		}
	}
}

// startHandover follows an order in the background, and returns a function that stops that work.
func (m *localDataMonitor) startHandover(ctx context.Context, order *pb.LogHandover) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	if order.GetDrainSinceMs() != 0 || len(order.GetHeirs()) > 0 {
		work.Go(func() { m.handOver(ctx, order) })
	}
	return func() {
		cancel()
		work.Wait()
	}
}

// handOver tries to hand over the logs until none remains or ctx is canceled.
func (m *localDataMonitor) handOver(ctx context.Context, order *pb.LogHandover) {
	isDrained := order.DrainSinceMs != 0
	for polls := 0; isDrained && !m.isIdle(); polls++ {
		if ctxtime.Sleep(ctx, backoff.Delay(minHandoverDelay, time.Second, polls/10)) != nil {
			return
		}
	}
	for failures := 0; ; failures++ {
		remaining, err := m.logs.HandOver(ctx, order)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			m.log.Warn("failed to list the task logs of the drained node", "error", err)
		case !isDrained:
			m.refresh()
		case remaining == 0 || len(order.Heirs) == 0 || failures >= silentHandoverFailures:
			m.update(func(data *pb.LocalData) {
				data.DrainSinceMs = order.DrainSinceMs
				data.Logs = remaining
			})
		}
		isDone := err == nil && remaining == 0 && !m.logs.HasUnreplicatedLogs()
		if isDone || ctxtime.Sleep(ctx, backoff.Delay(minHandoverDelay, maxHandoverDelay, failures)) != nil {
			return
		}
	}
}

func (m *localDataMonitor) refresh() { m.update(func(*pb.LocalData) {}) }

// update publishes the current data together with a change.
func (m *localDataMonitor) update(change func(*pb.LocalData)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.node.Current().GetLocalData()
	unstored := slices.Concat(m.endedTasks.TasksWithUnstoredFiles(), m.volumes.UnstoredTasks())
	data := &pb.LocalData{
		Quarantined:      m.content.QuarantineSummary(),
		UnstoredTasks:    int32(len(unstored)),
		UnstoredTaskIds:  unstored[:min(len(unstored), maxReportedTaskIDs)],
		DrainSinceMs:     old.GetDrainSinceMs(),
		Logs:             old.GetLogs(),
		UnreplicatedLogs: m.logs.HasUnreplicatedLogs(),
		InheritedLogs:    m.logs.HasInheritedLogs(),
		MissingDiskBytes: m.endedTasks.MissingDiskBytes(),
		SpareDiskBytes:   m.endedTasks.SpareDiskBytes(),
		DeletedFiles:     m.endedTasks.DeletedFiles(),
		MergedIndex:      m.endedTasks.MergedIndex(),
	}
	change(data)
	if old == nil || !proto.Equal(old, data) {
		m.node.Update(func(n *pb.Node) { n.LocalData = data })
	}
}
