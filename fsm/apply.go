package fsm

import (
	"fmt"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// Apply applies the log entry at index and returns one result per command, in order. Each command
// is atomic: a rejected command returns a fault and changes nothing. After the last command, Apply
// propagates a bounded number of job completions and stop requests to dependent and child jobs, and
// then commits the new state once. The state takes ownership of entry, so the caller must not
// modify entry afterwards.
//
// An entry is never skipped. If the entry contains an unknown command or its index is not greater
// than the last applied index, the state machine halts; see Diverged.
func (f *FSM) Apply(index uint64, entry *pb.Entry) []*pb.Result {
	now := f.State()
	err := f.Diverged()
	if err == nil {
		err = checkEntryApplicable(now, index, entry)
	}
	if err != nil {
		return f.halt(index, entry, err)
	}
	txn := state.Begin(now, index, min(entry.GetTimeMs(), maxTimeMS))
	a := &applier{fsm: f, txn: txn, access: &f.access, availability: &f.availability}
	results := make([]*pb.Result, len(entry.GetCommands()))
	for i, c := range entry.GetCommands() {
		results[i] = a.applyCommand(c)
	}
	a.propagatePending()
	if ended := txn.ArchivedJobs(); f.archive != nil && len(ended) > 0 && a.txn.Supports(stateversion.Archive) {
		if err := f.archive(index, ended); err != nil {
			return f.halt(index, entry, fmt.Errorf("%w: cannot archive the finished jobs of log entry %d: %w", errDiverged, index, err))
		}
	}
	f.publish(txn.Commit())
	txn.NotifyWatchers()
	if a.diverged != nil {
		f.setDiverged(a.diverged)
	}
	return results
}

// applier applies the commands of one log entry in a single transaction.
type applier struct {
	fsm          *FSM
	txn          *state.Txn
	access       *accessCache
	availability *availabilityCache
	diverged     error
	charges      pendingCharges // usage accumulated by the current command
}

// applyCommand applies one command atomically. If the command is rejected, applyCommand rolls back
// its writes and returns the fault in the result.
func (a *applier) applyCommand(c *pb.Command) *pb.Result {
	r := &pb.Result{}
	before := a.txn.Savepoint()
	f := a.dispatch(c, r)
	if f == nil {
		f = a.writeCharges()
	}
	if f != nil {
		a.charges = pendingCharges{}
		a.txn.Rollback(before)
		r = &pb.Result{Fault: f}
	}
	r.Index = a.txn.Index()
	return r
}

// dispatch calls the handler for a command. Apply has already rejected unknown commands.
func (a *applier) dispatch(c *pb.Command, r *pb.Result) *pb.Fault {
	switch op := c.GetOp().(type) {
	case *pb.Command_InitCluster:
		return a.initCluster(op.InitCluster, r)
	case *pb.Command_SubmitJob:
		return a.submitJob(op.SubmitJob, r)
	case *pb.Command_StopJob:
		return a.stopJob(op.StopJob, r)
	case *pb.Command_RegisterNode:
		return a.registerNode(op.RegisterNode)
	case *pb.Command_SetNodeState:
		return a.setNodeState(op.SetNodeState)
	case *pb.Command_RemoveNode:
		return a.removeNode(op.RemoveNode)
	case *pb.Command_ApplyPlan:
		return a.applyPlan(op.ApplyPlan, r)
	case *pb.Command_ReportTasks:
		return a.reportTasks(op.ReportTasks, r)
	case *pb.Command_LoseTasks:
		return a.markTasksLost(op.LoseTasks, r)
	case *pb.Command_CreateToken:
		return access.CreateToken(a.txn, op.CreateToken.GetToken())
	case *pb.Command_ConsumeToken:
		return a.consumeToken(op.ConsumeToken, r)
	case *pb.Command_Collect:
		return a.collectGarbage(op.Collect)
	case *pb.Command_DeleteJobs:
		return a.deleteJobs(op.DeleteJobs, r)
	case *pb.Command_VerifyHash:
		return a.verifyHash(op.VerifyHash)
	case *pb.Command_SetQueues:
		return a.setQueues(op.SetQueues)
	case *pb.Command_SetSchedulerConfig:
		return a.setSchedulerConfig(op.SetSchedulerConfig)
	case *pb.Command_CreateReservation:
		return a.createReservation(op.CreateReservation)
	case *pb.Command_RemoveReservation:
		return a.removeReservation(op.RemoveReservation)
	case *pb.Command_DrainNode:
		return a.drainNode(op.DrainNode)
	case *pb.Command_FireCron:
		return a.fireCron(op.FireCron, r)
	case *pb.Command_LapseClaims:
		return a.expireClaims(op.LapseClaims)
	case *pb.Command_RegisterCheckpoint:
		return a.registerCheckpoint(op.RegisterCheckpoint)
	case *pb.Command_LoseCheckpoint:
		return a.loseCheckpoint(op.LoseCheckpoint)
	case *pb.Command_KeepLogs:
		return a.refillLogReplicas(op.KeepLogs)
	case *pb.Command_PruneCheckpoints:
		return a.pruneCheckpoints(op.PruneCheckpoints)
	case *pb.Command_PublishArtifact:
		return a.publishArtifact(op.PublishArtifact, r)
	case *pb.Command_HoldArtifact:
		return a.updateArtifactHolder(op.HoldArtifact)
	case *pb.Command_ChangeArtifact:
		return a.changeArtifact(op.ChangeArtifact, r)
	case *pb.Command_RemoveArtifact:
		return a.removeArtifact(op.RemoveArtifact, r)
	case *pb.Command_RaiseVersion:
		return a.raiseVersion(op.RaiseVersion)
	case *pb.Command_ChangeCluster:
		return a.changeCluster(op.ChangeCluster)
	case *pb.Command_ChangeAccess, *pb.Command_GiveJob:
		return a.changeAccessOrOwner(c, r)
	case *pb.Command_ChangeSecrets:
		return access.ChangeSecret(a.txn, op.ChangeSecrets)
	}
	return a.dispatchServing(c, r)
}

// dispatchServing handles the commands for services, API keys, token usage, job changes, remarks,
// notifications, node pools, volumes and sites.
func (a *applier) dispatchServing(c *pb.Command, r *pb.Result) *pb.Fault {
	switch op := c.GetOp().(type) {
	case *pb.Command_ChangeReplicas:
		return a.changeReplicas(op.ChangeReplicas)
	case *pb.Command_ChangeWeights:
		return a.changeWeights(op.ChangeWeights)
	case *pb.Command_RecordImage:
		return a.recordImage(op.RecordImage)
	case *pb.Command_ChangeAdapterNames:
		return a.changeAdapterNames(op.ChangeAdapterNames)
	case *pb.Command_ScaleService:
		return a.scaleService(op.ScaleService, r)
	case *pb.Command_CreateAccessKey:
		return a.createAccessKey(op.CreateAccessKey)
	case *pb.Command_RemoveAccessKey:
		return a.removeAccessKey(op.RemoveAccessKey)
	case *pb.Command_ChangeJob:
		return a.changeJob(op.ChangeJob, r)
	case *pb.Command_RecordUpload:
		return a.recordUpload(op.RecordUpload)
	case *pb.Command_Remark:
		return a.recordRemark(op.Remark)
	case *pb.Command_ChangeDestination:
		return a.changeDestination(op.ChangeDestination)
	case *pb.Command_ChangeNotifySettings:
		return a.changeNotifySettings(op.ChangeNotifySettings)
	case *pb.Command_RecordDeliveries:
		return a.recordDeliveries(op.RecordDeliveries)
	case *pb.Command_ChangePool:
		return a.changePool(op.ChangePool)
	case *pb.Command_ChangeVolume:
		return a.changeVolume(op.ChangeVolume, r)
	case *pb.Command_ReportVolume:
		return a.reportVolume(op.ReportVolume)
	case *pb.Command_ChangeSite:
		return a.changeSite(op.ChangeSite)
	case *pb.Command_AdvanceRun:
		return a.advanceRun(op.AdvanceRun)
	case *pb.Command_ChargeTokens:
		return a.chargeTokens(op.ChargeTokens)
	case *pb.Command_ChargeGpuMeters:
		return a.chargeGPUMeters(op.ChargeGpuMeters, r)
	case *pb.Command_ReportIdleGpus:
		return a.reportIdleGPUs(op.ReportIdleGpus, r)
	}
	return state.NewFault(pb.ErrorKind_ERROR_KIND_INTERNAL, "", "unknown command type %T", c.GetOp())
}

// initCluster creates the cluster record and the default queue. If the record exists, initCluster
// can only raise the state version, because releases up to state version 5 used InitCluster for
// upgrades. A different cluster ID is rejected, and a lower version is ignored.
func (a *applier) initCluster(c *pb.InitCluster, r *pb.Result) *pb.Fault {
	m := c.GetMeta()
	if !state.IsValidID(m.GetClusterId()) {
		return invalidFieldError("meta.cluster_id", "invalid cluster ID %q", truncateText(m.GetClusterId()))
	}
	if len(m.Name) > maxTextBytes {
		return invalidFieldError("meta.name", "the cluster name is %d bytes long; the limit is %d", len(m.Name), maxTextBytes)
	}
	if now := a.txn.Cluster(); now != nil && now.ClusterId != m.ClusterId {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "to create a new cluster, use a different data directory",
			"the cluster is already initialized with ID %s and cannot change its ID to %s", now.ClusterId, m.ClusterId)
	} else if version := initialStateVersion(m); now != nil && version > now.StateVersion {
		a.setStateVersion(now, version)
	} else if now == nil {
		a.txn.PutCluster(&pb.ClusterMeta{ClusterId: m.ClusterId, Name: m.Name, CreatedMs: a.txn.TimeMS(), StateVersion: version,
			PrivateDefaultOutputs: m.PrivateDefaultOutputs && version >= stateversion.Origins})
		a.txn.PutQueue(&pb.Queue{Name: state.DefaultQueue, Weight: 1})
		a.addEvent("cluster.created", "", "", "", "cluster %s was created", m.ClusterId)
	}
	r.ClusterId = m.ClusterId
	return nil
}

// verifyHash compares this server's state hash at a log index with the leader's hash. A mismatch
// indicates a bug that no command can repair, so the state machine halts.
func (a *applier) verifyHash(c *pb.VerifyHash) *pb.Fault {
	local, ok := a.fsm.HashAt(c.Index)
	if !ok || string(local[:]) == string(c.Hash) {
		return nil
	}
	f := state.NewFault(pb.ErrorKind_ERROR_KIND_INTERNAL, "save a copy of this server's data directory for a bug report, then join the server to the cluster again",
		"the state hash at log index %d differs from the leader's", c.Index)
	a.diverged = fmt.Errorf("%w: state hash mismatch at log index %d: %x on this server, %x on the leader", errDiverged, c.Index, local, c.Hash)
	return f
}

// storableError returns an error whose message can also end up in a record, for example as the
// reason that a cron run was skipped or that a spare was not created.
func (a *applier) storableError(kind pb.ErrorKind, hint, format string, args ...any) *pb.Fault {
	return &pb.Fault{Kind: kind, Message: a.txn.Textf(format, args...), Hint: hint}
}

func (a *applier) addEvent(kind, jobID, taskID, nodeID, format string, args ...any) {
	a.txn.AddEvent(&pb.Event{Kind: kind, JobId: jobID, TaskId: taskID, NodeId: nodeID, Message: a.txn.Textf(format, args...)})
}
