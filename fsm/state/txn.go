package state

import (
	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// Txn is a transaction that applies one log entry to a state. Reads see the transaction's own
// writes. A Txn is not safe for concurrent use.
//
// Put methods take ownership of their record. A record that was read must be copied before it is
// modified. A method that returns a fault has changed nothing; the caller undoes its earlier writes
// with Rollback.
type Txn struct {
	index       uint64
	timeMS      int64
	journal     btree.Journal
	eventCount  uint32   // events added by this entry, and the next event's ordinal
	submitCount uint32   // jobs created by this entry, and the next job's ordinal
	changedJobs []string // IDs of jobs whose watchers must be notified; may contain duplicates
	notify      func()   // wakes the job watchers; set by Commit
	hash        hashSum
	hasher      recordHasher
	base        *State
	archived    []ArchivedJob

	probedJobs   []string // IDs of the jobs with a task whose readiness has changed
	accessWrites int      // counts the writes to users and the access policy, and the rollbacks after them

	cluster     tableEditor[*pb.ClusterMeta]
	jobs        tableEditor[*pb.Job]
	attempts    tableEditor[*pb.Attempt]
	tasks       tableEditor[*pb.Task]
	nodes       tableEditor[*pb.Node]
	accounts    tableEditor[*pb.NodeAccount]
	allocations tableEditor[*pb.Allocation]
	queues      tableEditor[*pb.Queue]
	tokens      tableEditor[*pb.JoinToken]
	requests    encodedTable[*pb.RequestRecord]
	sequences   tableEditor[*pb.NameSequence]
	events      encodedTable[*pb.Event]

	usage        tableEditor[*pb.UsageDay]
	reservations tableEditor[*pb.Reservation]
	config       tableEditor[*pb.SchedulerConfig]
	checkpoints  tableEditor[*pb.Checkpoint]
	artifacts    tableEditor[*pb.Artifact]
	versions     tableEditor[*pb.ArtifactVersion]
	accessKeys   tableEditor[*pb.AccessKey]
	users        tableEditor[*pb.Person]
	access       tableEditor[*pb.AccessPolicy]
	secrets      tableEditor[*pb.Secret]
	enrollments  tableEditor[*pb.Enrollment]
	deletedJobs  tableEditor[*pb.DeletedJob]

	destinations      tableEditor[*pb.Destination]
	outbox            tableEditor[*pb.Notification]
	notifySettings    tableEditor[*pb.NotifySettings]
	pools             tableEditor[*pb.Pool]
	poolHosts         tableEditor[*pb.PoolHost]
	notificationCount uint32 // notifications added by this entry, and the next notification's ordinal

	finishedByOrder btree.Editor[*pb.Job]
	unfinished      btree.Editor[*pb.Job]
	active          btree.Editor[*pb.Job]
	finishedByTime  btree.Editor[string]
	jobNames        btree.Editor[string]
	takenNames      btree.Editor[string]
	outputWriters   btree.Editor[string]
	taskCounts      btree.Editor[taskCounts]
	nodeTasks       btree.Editor[*pb.Task]
	nodeNames       btree.Editor[string]
	attemptKeys     btree.Editor[string]
	requestTimes    btree.Editor[string]
	watches         jobWatches // watches of the base state

	queueCounts  btree.Editor[QueueCount]
	claims       btree.Editor[string]
	cronJobs     btree.Editor[string]
	hookHolds    btree.Editor[string]
	owned        btree.Editor[string]
	openChildren btree.Editor[string]
	dependents   btree.Editor[string]
	propagations btree.Editor[string]

	checkpointTotals btree.Editor[checkpointTotals]
	stepSummaries    btree.Editor[stepSummary]
	rankParts        btree.Editor[*pb.Checkpoint]
	finishedParts    btree.Editor[int32]
	coveredRanks     btree.Editor[int32]
	matchProgress    btree.Editor[*MatchProgress]
	ownedTrees       map[*pb.CheckpointTree]bool // see SetTreeMember

	nodeCheckpoints btree.Editor[*pb.Checkpoint]
	nodeArtifacts   btree.Editor[*pb.ArtifactVersion]
	inputJobs       btree.Editor[string]

	services         btree.Editor[*pb.Job]
	replicas         btree.Editor[*pb.Job]
	finishedReplicas btree.Editor[string]
	nodeAddrs        btree.Editor[nodeAddr]

	volumes     tableEditor[*pb.Volume]
	volumeNames btree.Editor[string]
	nodeVolumes btree.Editor[*pb.Volume]
	volumeJobs  btree.Editor[string]

	removedVolumes tableEditor[*pb.RemovedVolume]

	siteRuns tableEditor[*pb.SiteRun]

	deletedArtifacts tableEditor[*pb.DeletedArtifacts]
}

// Begin starts the transaction for the log entry at index. The new state's time is timeMS, but
// never earlier than the current time of s. The time is at least 1, so that a timestamp of 0 always
// means unset.
//
// Begin is not a method, because the compiler would then instantiate the generic editors of all
// tables again in every package that only reads a State.
func Begin(s *State, index uint64, timeMS int64) *Txn {
	t := &Txn{index: index, timeMS: max(s.timeMS, timeMS, 1), hash: s.hash, base: s}
	t.openTables(s, &t.journal)
	return t
}

func (t *Txn) openTables(s *State, j *btree.Journal) {
	t.cluster = newTableEditor(tableCluster, s.cluster, j)
	t.jobs = newTableEditor(tableJobs, s.jobs, j)
	t.attempts = newTableEditor(tableAttempts, s.attempts, j)
	t.tasks = newTableEditor(tableTasks, s.tasks, j)
	t.nodes = newTableEditor(tableNodes, s.nodes, j)
	t.accounts = newTableEditor(tableAccounts, s.accounts, j)
	t.allocations = newTableEditor(tableAllocations, s.allocations, j)
	t.queues = newTableEditor(tableQueues, s.queues, j)
	t.tokens = newTableEditor(tableTokens, s.tokens, j)
	t.requests = newEncodedTable(tableRequests, s.requests, j, &t.hash, &t.hasher)
	t.sequences = newTableEditor(tableSequences, s.sequences, j)
	t.events = newEncodedTable(tableEvents, s.events, j, &t.hash, &t.hasher)
	t.usage = newTableEditor(tableUsage, s.usage, j)
	t.reservations = newTableEditor(tableReservations, s.reservations, j)
	t.config = newTableEditor(tableConfig, s.config, j)
	t.checkpoints = newTableEditor(tableCheckpoints, s.checkpoints, j)
	t.artifacts, t.versions = newTableEditor(tableArtifacts, s.artifacts, j), newTableEditor(tableVersions, s.versions, j)
	t.accessKeys = newTableEditor(tableAccessKeys, s.accessKeys, j)
	t.attemptKeys = btree.NewEditor(s.attemptKeys, j)
	t.users, t.access, t.secrets = newTableEditor(tableUsers, s.users, j), newTableEditor(tableAccess, s.access, j), newTableEditor(tableSecrets, s.secrets, j)
	t.enrollments = newTableEditor(tableEnrollments, s.enrollments, j)
	t.destinations = newTableEditor(tableDestinations, s.destinations, j)
	t.outbox = newTableEditor(tableOutbox, s.outbox, j)
	t.notifySettings = newTableEditor(tableNotifySettings, s.notifySettings, j)
	t.deletedJobs = newTableEditor(tableDeletedJobs, s.deletedJobs, j)
	t.pools = newTableEditor(tablePools, s.pools, j)
	t.poolHosts = newTableEditor(tablePoolHosts, s.poolHosts, j)
	t.volumes = newTableEditor(tableVolumes, s.volumes, j)
	t.removedVolumes = newTableEditor(tableRemovedVolumes, s.removedVolumes, j)
	t.volumeNames = btree.NewEditor(s.volumeNames, j)
	t.nodeVolumes = btree.NewEditor(s.nodeVolumes, j)
	t.volumeJobs = btree.NewEditor(s.volumeJobs, j)
	t.siteRuns = newTableEditor(tableSiteRuns, s.siteRuns, j)
	t.deletedArtifacts = newTableEditor(tableDeletedArtifacts, s.deletedArtifacts, j)
	t.finishedByOrder, t.unfinished, t.finishedByTime = btree.NewEditor(s.finishedByOrder, j), btree.NewEditor(s.unfinished, j), btree.NewEditor(s.finishedByTime, j)
	t.jobNames, t.takenNames, t.taskCounts = btree.NewEditor(s.jobNames, j), btree.NewEditor(s.takenNames, j), btree.NewEditor(s.taskCounts, j)
	t.outputWriters = btree.NewEditor(s.outputWriters, j)
	t.active, t.nodeTasks, t.nodeNames = btree.NewEditor(s.active, j), btree.NewEditor(s.nodeTasks, j), btree.NewEditor(s.nodeNames, j)
	t.requestTimes, t.watches = btree.NewEditor(s.requestTimes, j), s.watches
	t.queueCounts, t.claims, t.cronJobs = btree.NewEditor(s.queueCounts, j), btree.NewEditor(s.claims, j), btree.NewEditor(s.cronJobs, j)
	t.hookHolds = btree.NewEditor(s.hookHolds, j)
	t.owned, t.openChildren = btree.NewEditor(s.owned, j), btree.NewEditor(s.openChildren, j)
	t.dependents, t.propagations = btree.NewEditor(s.dependents, j), btree.NewEditor(s.propagations, j)
	t.nodeCheckpoints, t.nodeArtifacts, t.inputJobs = btree.NewEditor(s.nodeCheckpoints, j), btree.NewEditor(s.nodeArtifacts, j), btree.NewEditor(s.inputJobs, j)
	t.checkpointTotals = btree.NewEditor(s.checkpointTotals, j)
	t.stepSummaries = btree.NewEditor(s.stepSummaries, j)
	t.rankParts = btree.NewEditor(s.rankParts, j)
	t.finishedParts = btree.NewEditor(s.finishedParts, j)
	t.coveredRanks = btree.NewEditor(s.coveredRanks, j)
	t.matchProgress = btree.NewEditor(s.matchProgress, j)
	t.services, t.replicas, t.finishedReplicas, t.nodeAddrs = btree.NewEditor(s.services, j), btree.NewEditor(s.replicas, j), btree.NewEditor(s.finishedReplicas, j), btree.NewEditor(s.nodeAddrs, j)
}

// Index returns the index of the log entry being applied.
func (t *Txn) Index() uint64 { return t.index }

// TimeMS returns the transaction's timestamp in Unix milliseconds.
func (t *Txn) TimeMS() int64 { return t.timeMS }

// Savepoint is a position in a transaction that Rollback can return to.
type Savepoint struct {
	undo, archived, changedJobs int
	eventCount, submitCount     uint32
	notificationCount           uint32
	hash                        hashSum
}

// Savepoint returns the transaction's current position for use with Rollback.
func (t *Txn) Savepoint() Savepoint {
	return Savepoint{undo: t.journal.Mark(), hash: t.hash, archived: len(t.archived), eventCount: t.eventCount, submitCount: t.submitCount, changedJobs: len(t.changedJobs),
		notificationCount: t.notificationCount}
}

// Rollback undoes all writes made after the savepoint.
func (t *Txn) Rollback(to Savepoint) {
	t.journal.Undo(to.undo)
	t.eventCount, t.submitCount, t.archived = to.eventCount, to.submitCount, t.archived[:to.archived]
	t.changedJobs, t.hash = t.changedJobs[:to.changedJobs], to.hash
	t.notificationCount = to.notificationCount
	if t.accessWrites > 0 {
		t.accessWrites++
	}
}

// Commit returns the new state. Afterwards, only NotifyWatchers may be called on the transaction.
func (t *Txn) Commit() *State {
	n := &State{index: t.index, timeMS: t.timeMS, history: t.nextHistory()}
	base := t.base
	t.base = nil
	n.cluster = t.cluster.commitAndHash(&t.hash, &t.hasher)
	n.jobs = t.jobs.commitAndHash(&t.hash, &t.hasher)
	n.attempts = t.attempts.commitAndHash(&t.hash, &t.hasher)
	n.tasks = t.tasks.commitAndHash(&t.hash, &t.hasher)
	n.nodes = t.nodes.commitAndHash(&t.hash, &t.hasher)
	n.accounts = t.accounts.commitAndHash(&t.hash, &t.hasher)
	n.allocations = t.allocations.commitAndHash(&t.hash, &t.hasher)
	n.queues = t.queues.commitAndHash(&t.hash, &t.hasher)
	n.tokens = t.tokens.commitAndHash(&t.hash, &t.hasher)
	n.requests = t.requests.Commit()
	n.sequences = t.sequences.commitAndHash(&t.hash, &t.hasher)
	n.events = t.events.Commit()
	n.usage = t.usage.commitAndHash(&t.hash, &t.hasher)
	n.reservations = t.reservations.commitAndHash(&t.hash, &t.hasher)
	n.config = t.config.commitAndHash(&t.hash, &t.hasher)
	n.checkpoints = t.checkpoints.commitAndHash(&t.hash, &t.hasher)
	n.artifacts = t.artifacts.commitAndHash(&t.hash, &t.hasher)
	n.versions = t.versions.commitAndHash(&t.hash, &t.hasher)
	n.accessKeys = t.accessKeys.commitAndHash(&t.hash, &t.hasher)
	n.users = t.users.commitAndHash(&t.hash, &t.hasher)
	n.access = t.access.commitAndHash(&t.hash, &t.hasher)
	n.secrets = t.secrets.commitAndHash(&t.hash, &t.hasher)
	n.enrollments = t.enrollments.commitAndHash(&t.hash, &t.hasher)
	n.destinations = t.destinations.commitAndHash(&t.hash, &t.hasher)
	n.outbox = t.outbox.commitAndHash(&t.hash, &t.hasher)
	n.notifySettings = t.notifySettings.commitAndHash(&t.hash, &t.hasher)
	n.deletedJobs = t.deletedJobs.commitAndHash(&t.hash, &t.hasher)
	n.pools = t.pools.commitAndHash(&t.hash, &t.hasher)
	n.poolHosts = t.poolHosts.commitAndHash(&t.hash, &t.hasher)
	n.volumes = t.volumes.commitAndHash(&t.hash, &t.hasher)
	n.removedVolumes = t.removedVolumes.commitAndHash(&t.hash, &t.hasher)
	n.siteRuns = t.siteRuns.commitAndHash(&t.hash, &t.hasher)
	n.deletedArtifacts = t.deletedArtifacts.commitAndHash(&t.hash, &t.hasher)
	n.hash = t.hash
	n.indexes = indexes{
		finishedByOrder: t.finishedByOrder.Commit(), active: t.active.Commit(), unfinished: t.unfinished.Commit(), finishedByTime: t.finishedByTime.Commit(),
		jobNames: t.jobNames.Commit(), takenNames: t.takenNames.Commit(), taskCounts: t.taskCounts.Commit(),
		outputWriters: t.outputWriters.Commit(),
		nodeTasks:     t.nodeTasks.Commit(), nodeNames: t.nodeNames.Commit(), requestTimes: t.requestTimes.Commit(),
		queueCounts: t.queueCounts.Commit(), claims: t.claims.Commit(), hookHolds: t.hookHolds.Commit(),
		cronJobs: t.cronJobs.Commit(), owned: t.owned.Commit(), openChildren: t.openChildren.Commit(),
		dependents: t.dependents.Commit(), propagations: t.propagations.Commit(), nodeCheckpoints: t.nodeCheckpoints.Commit(),
		nodeArtifacts: t.nodeArtifacts.Commit(), inputJobs: t.inputJobs.Commit(),
		checkpointTotals: t.checkpointTotals.Commit(),
		stepSummaries:    t.stepSummaries.Commit(),
		rankParts:        t.rankParts.Commit(),
		finishedParts:    t.finishedParts.Commit(),
		coveredRanks:     t.coveredRanks.Commit(),
		matchProgress:    t.matchProgress.Commit(),
		attemptKeys:      t.attemptKeys.Commit(),
		services:         t.services.Commit(), replicas: t.replicas.Commit(), finishedReplicas: t.finishedReplicas.Commit(), nodeAddrs: t.nodeAddrs.Commit(),
		volumeNames: t.volumeNames.Commit(),
		nodeVolumes: t.nodeVolumes.Commit(),
		volumeJobs:  t.volumeJobs.Commit(),
	}
	n.watches, t.notify = t.watches.advance(t.changedJobs, func(id string) bool { return base == nil || base.Job(id) == nil })
	return n
}

// NotifyWatchers closes the watch channels of the jobs that the committed transaction changed.
// Publish the new state first, so that a woken watcher reads that state.
func (t *Txn) NotifyWatchers() { t.notify() }

// Cluster returns the cluster metadata record, or nil before InitCluster is applied.
func (t *Txn) Cluster() *pb.ClusterMeta { return t.cluster.record(clusterKey) }

// PutCluster stores the cluster metadata record.
func (t *Txn) PutCluster(m *pb.ClusterMeta) { t.cluster.putRecord(clusterKey, m) }
