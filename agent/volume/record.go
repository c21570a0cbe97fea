package volume

import (
	"bytes"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// This file decides what happens to a directory. It performs no I/O, and the simulation shares it.

// Record describes a node's directory of a volume.
type Record struct {
	Definition *pb.VolumeDefinition `json:"definition"`
	Lease      uint64               `json:"lease"`
	Proof      []byte               `json:"proof"`
	TaskID     string               `json:"task_id"` // the last task that got the directory
	BootID     string               `json:"boot_id"` // of the host when that task got the directory
	Index      uint64               `json:"index"`   // see pb.AssignedVolume.Index
	// Generation is the latest cluster generation that is known to have a record of the lease.
	Generation uint64 `json:"generation"`
	// Digest identifies the stored content that the files last equaled. It is empty if there is none.
	Digest []byte `json:"digest,omitempty"`
	// IsStored is true if no task has had the directory since then, and the files are on the disk.
	IsStored bool `json:"stored,omitempty"`
	// IsRecorded is true if the servers have also accepted that content.
	IsRecorded bool `json:"recorded,omitempty"`
	// IsUnclean is true from the discovery of a crash until the servers have recorded the files that it left.
	IsUnclean bool   `json:"unclean,omitempty"`
	Sequence  uint64 `json:"sequence,omitempty"` // of the latest report with files
}

// HasCrashed reports whether the host has restarted before the changes of the last task were on the disk.
// isSynced is true if the task has ended and they were.
func (r *Record) HasCrashed(bootID string, isSynced bool) bool {
	return r.BootID != bootID && !r.IsStored && !isSynced
}

// Opening is the way in which a task gets its directory.
type Opening int

const (
	// UseExisting gives the task the node's directory as it is.
	UseExisting Opening = iota
	// Extract fills a new directory from the current version. An existing directory is set aside.
	Extract
	// Missing means that the lease has changes, and that the node has lost them.
	Missing
)

// ChooseOpening returns how a task gets the volume v. existing is nil if the node has no directory.
func ChooseOpening(existing *Record, v *pb.AssignedVolume) Opening {
	switch {
	case existing != nil && existing.Lease == v.Lease:
		return UseExisting
	case v.Continued:
		return Missing
	case existing != nil && existing.IsStored && bytes.Equal(existing.Digest, v.Content.GetCheckpoint().GetManifestSha256()):
		return UseExisting
	}
	return Extract
}

// OpenedRecord returns the record of a directory that a task is about to get. existing is nil for a new directory.
func OpenedRecord(existing *Record, v *pb.AssignedVolume, taskID, bootID string) *Record {
	r := &Record{
		Definition: v.Definition,
		Lease:      v.Lease,
		Proof:      v.Proof,
		TaskID:     taskID,
		BootID:     bootID,
		Index:      v.Index,
		Generation: v.Generation,
		Digest:     v.Content.GetCheckpoint().GetManifestSha256(),
	}
	if existing != nil {
		r.IsUnclean = existing.IsUnclean && existing.Lease == v.Lease
		r.Sequence = existing.Sequence
	}
	return r
}

// Step is the next thing that a node does with a directory.
type Step int

const (
	// Keep leaves the directory as it is.
	Keep Step = iota
	// Acknowledge records that the leader's generation knows the lease.
	Acknowledge
	// ReportInUse tells a restored cluster about a lease that it lacks.
	ReportInUse
	// Store stores the files and reports them.
	Store
	// Save takes a version of a directory that a task is using, if one is due.
	Save
	// Repair stores the files again, because the current version has lost copies.
	Repair
	// Release offers the directory to the servers, stores the files if they are still needed, and then deletes it.
	Release
	// Delete removes the directory, whose files the servers have accepted.
	Delete
)

// FindOrder returns the order for a volume, or nil.
func FindOrder(orders *pb.VolumeOrders, volumeID string) *pb.VolumeOrder {
	for _, order := range orders.GetOrders() {
		if order.Definition.GetId() == volumeID {
			return order
		}
	}
	return nil
}

// CanAnswer reports whether an order, which may be nil, concerns a directory.
func CanAnswer(r *Record, order *pb.VolumeOrder, isSetAside bool) bool {
	if order.GetNeedsRepair() {
		return r.IsStored && !isSetAside && (r.IsRecorded || r.Lease == order.Lease)
	}
	return r.Lease == order.GetLease()
}

// NextStep returns what to do with a directory. inUse is true while the task r.TaskID may have processes.
// isSetAside is true if another directory has taken this one's place.
func NextStep(r *Record, orders *pb.VolumeOrders, inUse, isSetAside bool) Step {
	order := FindOrder(orders, r.Definition.GetId())
	hasLease := order.GetLease() == r.Lease
	isKnown := r.Generation >= orders.GetGeneration()
	switch {
	case r.Index > orders.GetIndex(): // the orders are older than the lease
		return Keep
	case hasLease && !isKnown:
		return Acknowledge
	case inUse && !isKnown:
		return ReportInUse
	case inUse && hasLease && order.SaveIntervalMs > 0:
		return Save
	case inUse:
		return Keep
	case order.GetNeedsRepair() && CanAnswer(r, order, isSetAside):
		return Repair
	case hasLease && order.EndedTaskId == "":
		return Keep
	case hasLease, !isKnown:
		return Store
	case order != nil && r.IsRecorded && !isSetAside: // a later task on this node may use the files
		return Keep
	case orders.WantsOffers:
		return Release
	case !r.IsRecorded:
		return Store
	}
	return Delete
}

// Report returns the report for a step, as if the step had succeeded. It answers the order for the directory's
// lease, if there is one.
func (r *Record) Report(orders *pb.VolumeOrders, step Step) *pb.VolumeReport {
	report := &pb.VolumeReport{Definition: r.Definition, Lease: r.Lease, TaskId: r.TaskID, Sequence: r.Sequence, Unclean: r.IsUnclean}
	order := FindOrder(orders, r.Definition.GetId())
	if order.GetLease() == r.Lease && order.EndedTaskId != "" {
		report.TaskId = order.EndedTaskId
	}
	switch {
	case step == ReportInUse || step == Save:
		report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE
	case r.IsRecorded:
		report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_RECORDED
	default:
		report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_STORED
	}
	switch step {
	case Save:
		report.SaveRequest = order.SaveRequest
	case Repair: // later leases may have left the directory unused
		report.Lease = order.Lease
	}
	return report
}

// FailureReport returns the report for a step that has failed, or nil if the servers know of the failure.
func (r *Record) FailureReport(orders *pb.VolumeOrders, step Step, reason string) *pb.VolumeReport {
	report := r.Report(orders, step)
	report.Error = strings.ToValidUTF8(reason, "?")
	if report.SaveRequest == 0 && report.Error == FindOrder(orders, r.Definition.GetId()).GetLastError() {
		return nil
	}
	if step != Save {
		report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_FAILED
	}
	return report
}

// Offer returns the report that asks whether the node can delete the directory. storeError is empty unless
// the node has failed to store the files.
func (r *Record) Offer(storeError string) *pb.VolumeReport {
	return &pb.VolumeReport{
		Definition: r.Definition,
		Lease:      r.Lease,
		Outcome:    pb.VolumeOutcome_VOLUME_OUTCOME_OFFERED,
		Generation: r.Generation,
		Recorded:   r.IsRecorded,
		Error:      strings.ToValidUTF8(storeError, "?"),
	}
}

// IsNews reports whether the servers need to learn of a version that was taken for an order.
func IsNews(order *pb.VolumeOrder, digest []byte) bool {
	return order.SaveRequest > 0 || order.LastError != "" || !bytes.Equal(order.ManifestSha256, digest)
}

// ReportWithoutDirectory answers an order about an ended task or a repair, if no directory can.
func ReportWithoutDirectory(order *pb.VolumeOrder) *pb.VolumeReport {
	report := &pb.VolumeReport{Definition: order.Definition, Lease: order.Lease, TaskId: order.EndedTaskId}
	report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_UNUSED
	if order.MayHaveChanges {
		report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_FAILED
		report.Error = "the volume's directory is missing"
	}
	return report
}
