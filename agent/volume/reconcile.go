package volume

import (
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"llmos/agent/exec/diskusage"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
)

// This file applies the leader's orders to the directories of one volume.

// leaseKey identifies one lease of a volume.
type leaseKey struct {
	volumeID string
	lease    uint64
}

// answer identifies a report about a lease.
type answer struct {
	leaseKey
	taskID string
	step   Step
}

// isDue reports whether the node should make a report, and records the attempt. The orders need time to
// reflect a report, and a failure would only repeat itself.
func (m *Manager) isDue(report *pb.VolumeReport, step Step) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.answered, func(_ answer, at time.Time) bool { return time.Since(at) >= retryInterval/2 })
	key := answer{leaseKey{report.Definition.GetId(), report.Lease}, report.TaskId, step}
	if _, isRecent := m.answered[key]; isRecent {
		return false
	}
	m.answered[key] = time.Now()
	return true
}

// reconcileVolume takes the next step for each directory of a volume. The caller holds the volume's lock.
func (m *Manager) reconcileVolume(ctx context.Context, id string, orders *pb.VolumeOrders) {
	paths, err := listDirectories(m.dir)
	if err != nil {
		return // volumeIDs logs the error
	}
	order := FindOrder(orders, id)
	isAnswered := order.GetEndedTaskId() == "" && !order.GetNeedsRepair() || m.endOfTask(order.GetEndedTaskId()) != nil
	var unreadable error
	for _, path := range paths[id] {
		if strings.HasSuffix(path, tempSuffix) {
			_ = removeall.Writable(path)
			continue
		}
		d, err := readDirectory(path)
		if d == nil {
			unreadable = errors.Join(unreadable, err)
			continue
		}
		isAnswered = isAnswered || CanAnswer(d.record, order, d.isSetAside())
		if err := m.reconcileDirectory(ctx, d, orders); err != nil && ctx.Err() == nil {
			m.log.Warn("failed to update the directory of a volume", "volume", d.record.Definition.GetName(), "error", err)
		}
	}
	if isAnswered {
		return
	}
	report := ReportWithoutDirectory(order)
	if unreadable != nil {
		report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_FAILED
		report.Error = unreadable.Error()
	}
	if (report.Error == "" || report.Error != order.LastError) && m.isDue(report, Keep) {
		m.content.ReportVolume(report, nil)
	}
}

func (m *Manager) reconcileDirectory(ctx context.Context, d *directory, orders *pb.VolumeOrders) error {
	for {
		r := d.record
		step := NextStep(r, orders, m.endOfTask(r.TaskID) != nil, d.isSetAside())
		hasLease := FindOrder(orders, r.Definition.GetId()).GetLease() == r.Lease
		m.trackUnstored(r, (step == Store || step == Release) && !hasLease && !r.IsRecorded)
		switch step {
		case Keep:
			return nil
		case Delete:
			return d.remove()
		case ReportInUse:
			if report := r.Report(orders, step); m.isDue(report, step) {
				m.content.ReportVolume(report, r.Proof)
			}
			return nil
		case Save:
			return m.saveIfDue(ctx, d, orders)
		case Store, Repair, Release:
			if !m.isDue(r.Report(orders, step), step) {
				return nil
			}
			if step == Release {
				return m.release(ctx, d, orders)
			}
			return m.storeAndReport(ctx, d, orders, step)
		case Acknowledge:
			if err := d.update(func(r *Record) { r.Generation = orders.Generation }); err != nil {
				return err
			}
		}
	}
}

func (m *Manager) trackUnstored(r *Record, isUnstored bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := leaseKey{r.Definition.GetId(), r.Lease}
	if isUnstored {
		m.unstored[key] = r.TaskID
	} else {
		delete(m.unstored, key)
	}
}

// release deletes a directory that no task will get, unless its files could be lost that way.
func (m *Manager) release(ctx context.Context, d *directory, orders *pb.VolumeOrders) error {
	if !m.content.OfferVolume(ctx, d.record.Offer(""), d.record.Digest) {
		err := m.storeAndReport(ctx, d, orders, Release)
		if err != nil && !(d.record.IsRecorded && m.content.OfferVolume(ctx, d.record.Offer(err.Error()), d.record.Digest)) {
			return err
		}
	}
	m.trackUnstored(d.record, false)
	return d.remove()
}

// storeAndReport returns nil once the servers have recorded the files of a directory that no task is using.
// It reports a failure to the servers too.
func (m *Manager) storeAndReport(ctx context.Context, d *directory, orders *pb.VolumeOrders, step Step) error {
	err := m.withStoreSlot(ctx, func() error {
		files, err := d.storeIdle(ctx, m.content.Store.Store, step != Store)
		if err != nil {
			return err
		}
		defer m.content.Store.Unpin(files.manifest.Digest())
		return m.reportFiles(ctx, d, d.record.Report(orders, step), files)
	})
	if err != nil {
		if ctx.Err() == nil && step != Release {
			m.reportFailure(d, orders, step, err)
		}
		return err
	}
	m.trackUnstored(d.record, false)
	return d.update(func(r *Record) {
		r.IsRecorded = true
		r.Generation = orders.Generation
	})
}

func (m *Manager) reportFailure(d *directory, orders *pb.VolumeOrders, step Step, err error) {
	reason := err.Error()
	if errors.Is(err, chunk.ErrNoSpace) { // the exact numbers change all the time
		reserve := humanize.LimitBytes(m.content.Store.Reserve)
		reason = "not enough disk space for a copy of the changed files, plus the reserve of " + reserve
	}
	if failure := d.record.FailureReport(orders, step, reason); failure != nil {
		failure.UsedBytes, _ = diskusage.AllocatedBytes([]string{d.root()}, nil) // reason names a directory that is too deep
		m.content.ReportVolume(failure, d.record.Proof)
	}
}

func (m *Manager) withStoreSlot(ctx context.Context, do func() error) error {
	select {
	case m.stores <- struct{}{}:
		defer func() { <-m.stores }()
		return do()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// reportFiles returns nil once the servers have accepted the files.
func (m *Manager) reportFiles(ctx context.Context, d *directory, report *pb.VolumeReport, files *storedFiles) error {
	report.UsedBytes = files.UsedBytes
	report.AddedBytes = files.addedBytes()
	report.RewrittenBytes = files.RewrittenBytes
	report.DeletesFiles = files.DeletesFiles
	report.AgeMs = time.Since(files.takenAt).Milliseconds()
	return m.content.ReportVolumeFiles(ctx, report, d.record.Proof, files.manifest)
}
