package volume

import (
	"bytes"
	"context"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// This file takes versions of the volumes that tasks are using.

// saveSchedule tells when the next version of a volume is due.
type saveSchedule struct {
	startedAt time.Time // of the last attempt, or when the task got the directory
	endedAt   time.Time
	digest    []byte    // of the files that the last attempt found
	copiedAt  time.Time // when those files had their copies; zero until then
	request   uint64    // the last request that the node has answered
	timer     *time.Timer
}

// noteCopies records the time at which the files of the last attempt have their copies.
func (s *saveSchedule) noteCopies(order *pb.VolumeOrder, now time.Time) {
	if s.copiedAt.IsZero() && order.HasCopies && bytes.Equal(order.ManifestSha256, s.digest) {
		s.copiedAt = now
	}
}

// dueAt returns the start of the next attempt. The loss of the node must cost at most one interval, so the next
// version needs its copies before the last version is one interval old. The attempt therefore starts early,
// by twice the time that the last one needed.
func (s *saveSchedule) dueAt(interval time.Duration) time.Time {
	lead := interval / 2
	if !s.copiedAt.IsZero() {
		needed := s.copiedAt.Sub(s.startedAt)
		lead = min(max(2*needed, interval/5), lead)
	}
	// A volume whose versions take longer than the interval still gets a break.
	busy := s.endedAt.Sub(s.startedAt)
	return s.startedAt.Add(max(interval-lead, busy+interval/2))
}

// scheduleSave starts the first interval of a task.
func (m *Manager) scheduleSave(id string, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cancelSavesLocked(id)
	m.saves[id] = &saveSchedule{startedAt: now, endedAt: now}
}

func (m *Manager) cancelSavesLocked(id string) {
	if s := m.saves[id]; s != nil && s.timer != nil {
		s.timer.Stop()
	}
	delete(m.saves, id)
}

// dueSave returns the schedule of a volume if a version is due, and otherwise requests a pass for that time.
// A restarted agent has no schedule, so it takes a version at once.
func (m *Manager) dueSave(order *pb.VolumeOrder) *saveSchedule {
	m.mu.Lock()
	defer m.mu.Unlock()
	id := order.Definition.GetId()
	if m.saves[id] == nil {
		m.saves[id] = &saveSchedule{}
	}
	s := m.saves[id]
	s.noteCopies(order, time.Now())
	wait := time.Until(s.dueAt(time.Duration(order.SaveIntervalMs) * time.Millisecond))
	if wait <= 0 || order.SaveRequest != 0 && order.SaveRequest != s.request {
		return s
	}
	if s.timer != nil {
		s.timer.Stop()
	}
	s.timer = time.AfterFunc(wait, m.requestPass)
	return nil
}

// saveIfDue takes and reports a version of a directory that a task is using. The caller holds the volume's lock.
func (m *Manager) saveIfDue(ctx context.Context, d *directory, orders *pb.VolumeOrders) error {
	order := FindOrder(orders, d.record.Definition.GetId())
	schedule := m.dueSave(order)
	if schedule == nil {
		return nil
	}
	schedule.startedAt = time.Now()
	schedule.request = order.SaveRequest
	schedule.digest = nil
	schedule.copiedAt = time.Time{}
	err := m.withStoreSlot(ctx, func() error { return m.save(ctx, d, orders, schedule) })
	schedule.endedAt = time.Now()
	if m.endOfTask(d.record.TaskID) == nil || ctx.Err() != nil { // the end of the lease stores the files
		return nil
	}
	m.dueSave(order)
	if err != nil {
		m.reportFailure(d, orders, Save, err)
	}
	return err
}

func (m *Manager) save(ctx context.Context, d *directory, orders *pb.VolumeOrders, schedule *saveSchedule) error {
	var paused time.Duration
	files, err := d.storeInUse(ctx, m.content.Store.Store, func(ctx context.Context, do func(context.Context) error) error {
		defer func(start time.Time) { paused += time.Since(start) }(time.Now())
		return exec.WhilePaused(ctx, m.site.TaskDir(d.record.TaskID), do)
	})
	if err != nil {
		return err
	}
	digest := files.manifest.Digest()
	defer m.content.Store.Unpin(digest)
	schedule.digest = digest[:]
	if !IsNews(FindOrder(orders, d.record.Definition.GetId()), digest[:]) {
		return nil
	}
	// The next task continues with the directory, so a crash must not leave it older than the version.
	if err := d.sync(); err != nil {
		return err
	}
	if err := d.update(func(r *Record) { r.Sequence++ }); err != nil {
		return err
	}
	if err := m.reportFiles(ctx, d, d.record.Report(orders, Save), files); err != nil {
		return err
	}
	m.log.Info("volume saved", "volume", d.record.Definition.GetName(), "added_bytes", files.addedBytes(), "paused", paused)
	if !d.record.IsUnclean {
		return nil
	}
	return d.update(func(r *Record) { r.IsUnclean = false })
}
