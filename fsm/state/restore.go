package state

import (
	"fmt"
	"iter"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// SnapshotRecords iterates over all records in the order that a Restorer requires.
func (s *State) SnapshotRecords() iter.Seq[*pb.SnapshotRecord] {
	return func(yield func(*pb.SnapshotRecord) bool) {
		_ = yieldRecords(s.cluster.recordsWithPrefix(nil), yield, func(r *pb.ClusterMeta) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Cluster{Cluster: r}}
		}) && yieldRecords(s.queues.recordsWithPrefix(nil), yield, func(r *pb.Queue) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Queue{Queue: r}}
		}) && yieldRecords(s.jobs.recordsWithPrefix(nil), yield, func(r *pb.Job) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: r}}
		}) && yieldRecords(s.attempts.recordsWithPrefix(nil), yield, func(r *pb.Attempt) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Attempt{Attempt: r}}
		}) && yieldRecords(s.tasks.recordsWithPrefix(nil), yield, func(r *pb.Task) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Task{Task: r}}
		}) && yieldRecords(s.nodes.recordsWithPrefix(nil), yield, func(r *pb.Node) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Node{Node: r}}
		}) && yieldRecords(s.accounts.recordsWithPrefix(nil), yield, func(r *pb.NodeAccount) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Account{Account: r}}
		}) && yieldRecords(s.allocations.recordsWithPrefix(nil), yield, func(r *pb.Allocation) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Allocation{Allocation: r}}
		}) && yieldRecords(s.tokens.recordsWithPrefix(nil), yield, func(r *pb.JoinToken) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Token{Token: r}}
		}) && yieldRecords(decodedRecords(s.requests.Root(), nil), yield, func(r *pb.RequestRecord) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Request{Request: r}}
		}) && yieldRecords(s.sequences.recordsWithPrefix(nil), yield, func(r *pb.NameSequence) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_NameSequence{NameSequence: r}}
		}) && yieldRecords(decodedRecords(s.events.Root(), nil), yield, func(r *pb.Event) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Event{Event: r}}
		}) && yieldRecords(s.usage.recordsWithPrefix(nil), yield, func(r *pb.UsageDay) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_UsageDay{UsageDay: r}}
		}) && yieldRecords(s.reservations.recordsWithPrefix(nil), yield, func(r *pb.Reservation) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Reservation{Reservation: r}}
		}) && yieldRecords(s.config.recordsWithPrefix(nil), yield, func(r *pb.SchedulerConfig) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_SchedulerConfig{SchedulerConfig: r}}
		}) && yieldRecords(s.checkpoints.recordsWithPrefix(nil), yield, func(r *pb.Checkpoint) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Checkpoint{Checkpoint: r}}
		}) && yieldRecords(s.artifacts.recordsWithPrefix(nil), yield, func(r *pb.Artifact) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Artifact{Artifact: r}}
		}) && yieldRecords(s.versions.recordsWithPrefix(nil), yield, func(r *pb.ArtifactVersion) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_ArtifactVersion{ArtifactVersion: r}}
		}) && yieldRecords(s.accessKeys.recordsWithPrefix(nil), yield, func(r *pb.AccessKey) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_AccessKey{AccessKey: r}}
		}) && yieldRecords(s.users.recordsWithPrefix(nil), yield, func(r *pb.Person) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Person{Person: r}}
		}) && yieldRecords(s.access.recordsWithPrefix(nil), yield, func(r *pb.AccessPolicy) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_AccessPolicy{AccessPolicy: r}}
		}) && yieldRecords(s.secrets.recordsWithPrefix(nil), yield, func(r *pb.Secret) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Secret{Secret: r}}
		}) && yieldRecords(s.enrollments.recordsWithPrefix(nil), yield, func(r *pb.Enrollment) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Enrollment{Enrollment: r}}
		}) && yieldRecords(s.destinations.recordsWithPrefix(nil), yield, func(r *pb.Destination) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Destination{Destination: r}}
		}) && yieldRecords(s.outbox.recordsWithPrefix(nil), yield, func(r *pb.Notification) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Notification{Notification: r}}
		}) && yieldRecords(s.notifySettings.recordsWithPrefix(nil), yield, func(r *pb.NotifySettings) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_NotifySettings{NotifySettings: r}}
		}) && yieldRecords(s.Pools(), yield, func(r *pb.Pool) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Pool{Pool: r}}
		}) && yieldRecords(s.poolHosts.recordsWithPrefix(nil), yield, func(r *pb.PoolHost) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_PoolHost{PoolHost: r}}
		}) && yieldRecords(s.volumes.recordsWithPrefix(nil), yield, func(r *pb.Volume) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Volume{Volume: r}}
		}) && yieldRecords(s.removedVolumes.recordsWithPrefix(nil), yield, func(r *pb.RemovedVolume) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_RemovedVolume{RemovedVolume: r}}
		}) && yieldRecords(s.DeletedJobs(), yield, func(r *pb.DeletedJob) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_DeletedJob{DeletedJob: r}}
		}) && yieldRecords(s.SiteRuns(), yield, func(r *pb.SiteRun) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_SiteRun{SiteRun: r}}
		}) && yieldRecords(s.deletedArtifacts.recordsWithPrefix(nil), yield, func(r *pb.DeletedArtifacts) *pb.SnapshotRecord {
			return &pb.SnapshotRecord{Record: &pb.SnapshotRecord_DeletedArtifacts{DeletedArtifacts: r}}
		})
	}
}

// yieldRecords wraps and yields the records of one table. It returns false if the consumer stopped
// the iteration.
func yieldRecords[T proto.Message](recs iter.Seq[T], yield func(*pb.SnapshotRecord) bool, wrap func(T) *pb.SnapshotRecord) bool {
	for rec := range recs {
		if !yield(wrap(rec)) {
			return false
		}
	}
	return true
}

// Restorer rebuilds a state, including its indexes, from the records of a snapshot.
type Restorer struct{ txn Txn }

// NewRestorer returns a Restorer that starts from an empty state.
func NewRestorer() *Restorer {
	r := &Restorer{}
	r.txn.openTables(New(), nil)
	return r
}

// Finish returns the restored state. The Restorer must not be used after Finish, or after Add has
// returned an error.
func (r *Restorer) Finish(index uint64, timeMS int64) *State {
	r.txn.index, r.txn.timeMS = index, timeMS
	r.txn.restorePropagations()
	return r.txn.Commit()
}

// Add adds the next snapshot record. It rejects a duplicate record, a record with an invalid key,
// and a record that precedes its parent record.
func (r *Restorer) Add(rec *pb.SnapshotRecord) error {
	t := &r.txn
	switch rec := rec.GetRecord().(type) {
	case *pb.SnapshotRecord_Cluster:
		return loadRecord(r, &t.cluster, clusterKey, rec.Cluster)
	case *pb.SnapshotRecord_Queue:
		return loadRecord(r, &t.queues, []byte(rec.Queue.GetName()), rec.Queue)
	case *pb.SnapshotRecord_Job:
		return r.addJob(rec.Job)
	case *pb.SnapshotRecord_Attempt:
		return r.addAttempt(rec.Attempt)
	case *pb.SnapshotRecord_Task:
		return r.addTask(rec.Task)
	case *pb.SnapshotRecord_Node:
		if err := loadRecord(r, &t.nodes, []byte(rec.Node.GetId()), rec.Node); err != nil {
			return err
		}
		t.nodeNames.Put(nulTerminatedKey(rec.Node.GetName(), rec.Node.GetId()), rec.Node.GetId())
		t.nodeAddrs.Put([]byte(rec.Node.GetId()), addrOf(rec.Node))
		return nil
	case *pb.SnapshotRecord_Account:
		return loadRecord(r, &t.accounts, []byte(rec.Account.GetNodeId()), rec.Account)
	case *pb.SnapshotRecord_Allocation:
		return r.addAllocation(rec.Allocation)
	case *pb.SnapshotRecord_Token:
		return loadRecord(r, &t.tokens, []byte(rec.Token.GetId()), rec.Token)
	case *pb.SnapshotRecord_Request:
		t.indexRequest(rec.Request)
		return loadEncodedRecord(&t.requests, tableRequests, []byte(rec.Request.GetRequestId()), rec.Request)
	case *pb.SnapshotRecord_NameSequence:
		return loadRecord(r, &t.sequences, []byte(rec.NameSequence.GetName()), rec.NameSequence)
	case *pb.SnapshotRecord_Event:
		return loadEncodedRecord(&t.events, tableEvents, eventKey(rec.Event), rec.Event)
	case *pb.SnapshotRecord_UsageDay:
		return loadRecord(r, &t.usage, usageKey(rec.UsageDay.GetDay(), rec.UsageDay.GetQueue(), rec.UsageDay.GetUser()), rec.UsageDay)
	case *pb.SnapshotRecord_Reservation:
		return loadRecord(r, &t.reservations, []byte(rec.Reservation.GetName()), rec.Reservation)
	case *pb.SnapshotRecord_SchedulerConfig:
		return loadRecord(r, &t.config, schedulerConfigKey, rec.SchedulerConfig)
	case *pb.SnapshotRecord_Checkpoint:
		return r.addCheckpoint(rec.Checkpoint)
	case *pb.SnapshotRecord_Artifact:
		return r.addArtifact(rec.Artifact)
	case *pb.SnapshotRecord_ArtifactVersion:
		return r.addArtifactVersion(rec.ArtifactVersion)
	case *pb.SnapshotRecord_AccessKey:
		return r.addAccessKey(rec.AccessKey)
	case *pb.SnapshotRecord_Person:
		return loadRecord(r, &t.users, []byte(rec.Person.GetId()), rec.Person)
	case *pb.SnapshotRecord_AccessPolicy:
		return loadRecord(r, &t.access, accessPolicyKey, rec.AccessPolicy)
	case *pb.SnapshotRecord_Secret:
		return loadRecord(r, &t.secrets, nulTerminatedKey(rec.Secret.GetQueue(), rec.Secret.GetName()), rec.Secret)
	case *pb.SnapshotRecord_Enrollment:
		return loadRecord(r, &t.enrollments, []byte(rec.Enrollment.GetNodeId()), rec.Enrollment)
	case *pb.SnapshotRecord_Destination:
		return loadRecord(r, &t.destinations, destinationKey(rec.Destination), rec.Destination)
	case *pb.SnapshotRecord_Notification:
		return loadRecord(r, &t.outbox, notificationKey(rec.Notification), rec.Notification)
	case *pb.SnapshotRecord_NotifySettings:
		return loadRecord(r, &t.notifySettings, notifySettingsKey, rec.NotifySettings)
	case *pb.SnapshotRecord_DeletedJob:
		return loadRecord(r, &t.deletedJobs, deletedJobKey(rec.DeletedJob), rec.DeletedJob)
	case *pb.SnapshotRecord_Pool:
		return loadRecord(r, &t.pools, []byte(rec.Pool.GetSpec().GetName()), rec.Pool)
	case *pb.SnapshotRecord_PoolHost:
		return loadRecord(r, &t.poolHosts, []byte(rec.PoolHost.GetName()), rec.PoolHost)
	case *pb.SnapshotRecord_Volume:
		return r.addVolume(rec.Volume)
	case *pb.SnapshotRecord_RemovedVolume:
		return loadRecord(r, &t.removedVolumes, []byte(rec.RemovedVolume.GetId()), rec.RemovedVolume)
	case *pb.SnapshotRecord_SiteRun:
		return loadRecord(r, &t.siteRuns, []byte(rec.SiteRun.GetJobId()), rec.SiteRun)
	case *pb.SnapshotRecord_DeletedArtifacts:
		return loadRecord(r, &t.deletedArtifacts, deletedArtifactsKey(rec.DeletedArtifacts.GetBucket()), rec.DeletedArtifacts)
	}
	return fmt.Errorf("the snapshot contains a record type that is unknown to this llmos version")
}

func loadRecord[T proto.Message](r *Restorer, table *tableEditor[T], key []byte, rec T) error {
	return checkLoadedKey(table.id, key, !table.loadRecord(key, rec, &r.txn.hash, &r.txn.hasher))
}

func loadEncodedRecord[T proto.Message](table *encodedTable[T], id tableID, key []byte, rec T) error {
	return checkLoadedKey(id, key, table.PutRecord(key, rec))
}

func checkLoadedKey(id tableID, key []byte, twice bool) error {
	if len(key) == 0 {
		return fmt.Errorf("a record of table %d has no key", id)
	} else if twice {
		return fmt.Errorf("duplicate record %q in table %d", key, id)
	}
	return nil
}

func (r *Restorer) addJob(j *pb.Job) error {
	t := &r.txn
	if err := loadRecord(r, &t.jobs, []byte(j.GetId()), j); err != nil {
		return err
	}
	order := submitOrderKey(j)
	_, unfinished := t.unfinished.Get(order)
	if _, ended := t.finishedByOrder.Get(order); unfinished || ended {
		return fmt.Errorf("two jobs have the same submit index %d.%d", j.SubmitIndex, j.SubmitOrdinal)
	}
	t.markJobChanged(j.Id)
	t.indexJob(nil, j)
	return nil
}

func (r *Restorer) addAttempt(a *pb.Attempt) error {
	key := attemptKey(a.GetJobId(), a.GetEpoch())
	if err := loadRecord(r, &r.txn.attempts, key, a); err != nil {
		return err
	}
	if a.State != pb.AttemptState_ATTEMPT_STATE_ENDED {
		r.txn.taskCounts.Put(key, taskCounts{})
	}
	return nil
}

func (r *Restorer) addTask(k *pb.Task) error {
	key := taskKey(k.GetJobId(), k.GetEpoch(), k.GetRank())
	if r.txn.Attempt(k.GetJobId(), k.GetEpoch()) == nil {
		return fmt.Errorf("task %q belongs to no attempt", k.GetId())
	}
	if err := loadRecord(r, &r.txn.tasks, key, k); err != nil {
		return err
	}
	r.txn.updateTaskCounts(nil, k)
	return nil
}

func (r *Restorer) addAllocation(a *pb.Allocation) error {
	key, ok := taskIDKey(a.GetTaskId())
	if !ok {
		return fmt.Errorf("an allocation has the invalid task ID %q", a.GetTaskId())
	}
	task := r.txn.tasks.record(key)
	if task == nil {
		return fmt.Errorf("an allocation refers to task %q, which does not exist", a.GetTaskId())
	}
	if err := loadRecord(r, &r.txn.allocations, key, a); err != nil {
		return err
	}
	r.txn.nodeTasks.Put(nodeTaskKey(a.GetNodeId(), key), task)
	return nil
}
