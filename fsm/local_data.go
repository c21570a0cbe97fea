package fsm

import (
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file records the data that exists only on a node, and protects that data from a removal.

// maxUnstoredTaskIDs limits LocalData.unstored_task_ids.
const maxUnstoredTaskIDs = 10

// localDataAtStateVersion returns the record to store for an agent's report.
func (a *applier) localDataAtStateVersion(report *pb.LocalData) *pb.LocalData {
	if report == nil || !a.txn.Supports(stateversion.RemovalLoss) {
		return nil
	}
	data := proto.CloneOf(report)
	data.UnstoredTaskIds = nil
	for _, id := range report.UnstoredTaskIds[:min(len(report.UnstoredTaskIds), maxUnstoredTaskIDs)] {
		data.UnstoredTaskIds = append(data.UnstoredTaskIds, truncateText(id))
	}
	if data.Quarantined != nil {
		data.Quarantined.Names = nil
	}
	if !a.txn.Supports(stateversion.LastingResults) {
		return data // the previous release stores the newer fields as unknown fields
	}
	data.DeletedFiles = nil
	for _, d := range report.DeletedFiles[:min(len(report.DeletedFiles), limits.DeletedFilesPerReport)] {
		record := &pb.DeletedFiles{TaskId: truncateText(d.GetTaskId()), DeletedMs: d.GetDeletedMs(), Cause: truncateText(d.GetCause())}
		data.DeletedFiles = append(data.DeletedFiles, record)
	}
	return data
}

// checkNothingIsLost returns an error if the removal of n would lose data.
func (a *applier) checkNothingIsLost(n *pb.Node) *pb.Fault {
	if last := a.txn.LastCopies(n.Id); last != nil {
		return state.LastCopiesFault(n, last)
	}
	if !a.txn.Supports(stateversion.RemovalLoss) {
		return nil
	}
	return state.LocalDataFault(n)
}

// differsOnlyInLocalData reports whether two records of a node are equal apart from LocalData and
// the merges that it confirms.
func differsOnlyInLocalData(old, n *pb.Node) bool {
	if proto.Equal(old.LocalData, n.LocalData) {
		return false
	}
	same := state.CopyNode(n)
	same.LocalData = old.LocalData
	same.MergedTasks = old.MergedTasks
	same.ModifyIndex = old.ModifyIndex
	return proto.Equal(same, old)
}
