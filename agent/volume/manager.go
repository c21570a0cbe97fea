package volume

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"llmos/agent/content"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

const (
	// retryInterval is the time before the node repeats a report or a failed step, unless the orders change.
	retryInterval       = 30 * time.Second
	maxConcurrentStores = 4
)

// Manager keeps the volumes of a node. It is safe for concurrent use.
type Manager struct {
	dir     string
	site    taskenv.Site
	content *content.Manager
	log     *slog.Logger
	wake    chan struct{}
	stores  chan struct{} // has one element for each running store

	mu       sync.Mutex
	orders   *pb.VolumeOrders         // nil until the leader has sent some
	tasks    map[string]chan struct{} // the tasks that may have processes; closed at the task's end
	holders  map[string]*holder       // by volume ID
	answered map[answer]time.Time     // when the node last tried each recent report
	unstored map[leaseKey]string      // the last task of each ended lease whose files are not recorded yet
	saves    map[string]*saveSchedule // by the ID of a volume that a task is using
}

// holder is the goroutine that works on the directories of a volume.
type holder struct {
	interrupt func() // nil if the work must finish
	done      chan struct{}
	isStale   bool // a pass has skipped the volume since the work began; guarded by Manager.mu
}

// New returns a Manager. running lists the tasks from before a restart of the agent.
func New(manager *content.Manager, running []*pb.Assignment) *Manager {
	m := &Manager{
		dir:      manager.Site().VolumesDir(),
		site:     manager.Site(),
		content:  manager,
		log:      manager.Log(),
		wake:     make(chan struct{}, 1),
		stores:   make(chan struct{}, maxConcurrentStores),
		tasks:    map[string]chan struct{}{},
		holders:  map[string]*holder{},
		answered: map[answer]time.Time{},
		unstored: map[leaseKey]string{},
		saves:    map[string]*saveSchedule{},
	}
	for _, a := range running {
		m.TrackTask(a)
	}
	return m
}

// TrackTask keeps the node from storing or deleting the directories of a task until EndTask.
func (m *Manager) TrackTask(a *pb.Assignment) {
	if len(a.GetVolumes()) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tasks[a.GetTask().GetId()] = make(chan struct{})
}

// EndTask records that a task has no processes left.
func (m *Manager) EndTask(a *pb.Assignment) {
	if len(a.GetVolumes()) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if ended := m.tasks[a.GetTask().GetId()]; ended != nil {
		close(ended)
		delete(m.tasks, a.GetTask().GetId())
		for _, v := range a.GetVolumes() {
			m.cancelSavesLocked(v.Definition.GetId())
		}
		m.requestPass()
	}
}

// endOfTask returns a channel that is closed at the end of a task, or nil if the task has ended.
func (m *Manager) endOfTask(taskID string) <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tasks[taskID]
}

// SetOrders replaces the leader's orders.
func (m *Manager) SetOrders(orders *pb.VolumeOrders) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.orders = orders
	m.requestPass()
}

func (m *Manager) currentOrders() *pb.VolumeOrders {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.orders
}

func (m *Manager) requestPass() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// UnstoredTasks returns the tasks whose lease has ended, and whose changes only this node has.
func (m *Manager) UnstoredTasks() (ids []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Values(m.unstored))
}

// tryLock reserves the directories of a volume. If they are taken, it returns their holder.
func (m *Manager) tryLock(id string, interrupt func()) (other *holder) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if other := m.holders[id]; other != nil {
		other.isStale = true
		return other
	}
	m.holders[id] = &holder{interrupt: interrupt, done: make(chan struct{})}
	return nil
}

// unlock releases the directories of a volume. With mayRepeat, it keeps them instead if a pass has skipped them.
func (m *Manager) unlock(id string, mayRepeat bool) (isUnlocked bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.holders[id]
	if h.isStale && mayRepeat {
		h.isStale = false
		return false
	}
	delete(m.holders, id)
	close(h.done)
	return true
}

// interruptAndLock reserves the directories of a volume for a starting task, which takes precedence over
// background work.
func (m *Manager) interruptAndLock(ctx context.Context, id string) (unlock func(), err error) {
	for {
		other := m.tryLock(id, nil)
		if other == nil {
			return func() {
				m.unlock(id, false)
				m.requestPass()
			}, nil
		}
		if other.interrupt != nil {
			other.interrupt()
		}
		select {
		case <-other.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Run follows the leader's orders until ctx is canceled.
func (m *Manager) Run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	retry := time.NewTicker(retryInterval)
	defer retry.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		case <-retry.C:
		}
		for _, id := range m.volumeIDs() {
			volumeCtx, cancel := context.WithCancel(ctx)
			if m.tryLock(id, cancel) != nil {
				cancel()
				continue
			}
			work.Go(func() {
				defer cancel()
				for isDone := false; !isDone; isDone = m.unlock(id, volumeCtx.Err() == nil) {
					m.reconcileVolume(volumeCtx, id, m.currentOrders())
				}
			})
		}
	}
}

// volumeIDs returns the volumes that have a directory or an order.
func (m *Manager) volumeIDs() []string {
	orders := m.currentOrders()
	if orders == nil {
		return nil
	}
	paths, err := listDirectories(m.dir)
	if err != nil {
		m.log.Warn("failed to list the directories of volumes", "error", err)
		return nil
	}
	ids := slices.Collect(maps.Keys(paths))
	for _, order := range orders.Orders {
		if id := order.Definition.GetId(); paths[id] == nil {
			ids = append(ids, id)
		}
	}
	return ids
}
