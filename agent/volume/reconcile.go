package volume

import (
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/exec/diskusage"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/removeall"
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
	inUse  bool
}

// isDue reports whether the node should make a report, and records the attempt. The orders need time to
// reflect a report, and a failure would only repeat itself.
func (m *Manager) isDue(report *pb.VolumeReport) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.answered, func(_ answer, at time.Time) bool { return time.Since(at) >= retryInterval/2 })
	key := answer{leaseKey{report.Definition.GetId(), report.Lease}, report.TaskId,
		report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE}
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
	isAnswered := order.GetEndedTaskId() == "" || m.endOfTask(order.EndedTaskId) != nil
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
		isAnswered = isAnswered || d.record.Lease == order.GetLease()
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
	if m.isDue(report) {
		m.content.ReportVolume(report, nil)
	}
}

func (m *Manager) reconcileDirectory(ctx context.Context, d *directory, orders *pb.VolumeOrders) error {
	for {
		r := d.record
		step := NextStep(r, orders, m.endOfTask(r.TaskID) != nil, d.isSetAside())
		m.trackUnstored(r, step == Store && FindOrder(orders, r.Definition.GetId()).GetLease() != r.Lease && !r.IsRecorded)
		switch step {
		case Keep:
			return nil
		case Delete:
			return d.remove()
		case ReportInUse:
			if report := r.Report(orders, pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE); m.isDue(report) {
				m.content.ReportVolume(report, r.Proof)
			}
			return nil
		case Store:
			report := r.Report(orders, pb.VolumeOutcome_VOLUME_OUTCOME_STORED)
			if !m.isDue(report) {
				return nil
			}
			if err := m.storeAndReport(ctx, d, report); err != nil {
				return err
			}
			m.trackUnstored(r, false)
			return d.update(func(r *Record) {
				r.IsRecorded = true
				r.Generation = orders.Generation
			})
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

// storeAndReport returns nil once the servers have recorded the directory's files. It reports a failure
// to the servers too.
func (m *Manager) storeAndReport(ctx context.Context, d *directory, report *pb.VolumeReport) error {
	select {
	case m.stores <- struct{}{}:
		defer func() { <-m.stores }()
	case <-ctx.Done():
		return ctx.Err()
	}
	report.UsedBytes, _ = diskusage.AllocatedBytes([]string{d.root()}, nil) // the store reports a directory that is too deep
	manifest, err := d.addToStore(ctx, m.content.Store.Store)
	if err == nil {
		defer m.content.Store.Unpin(manifest.Digest())
		err = m.content.ReportVolumeFiles(ctx, report, d.record.Proof, manifest)
	}
	if err != nil && ctx.Err() == nil {
		failure := proto.CloneOf(report)
		failure.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_FAILED
		failure.Error = strings.ToValidUTF8(err.Error(), "?")
		m.content.ReportVolume(failure, d.record.Proof)
	}
	return err
}
