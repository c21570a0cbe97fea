// Package state holds the replicated state of a cluster. The state consists of immutable tables of
// jobs, attempts, tasks, checkpoints, artifacts, nodes, the resource ledger, queues, usage,
// reservations, the scheduler configuration, join tokens, API keys, users, the access policy,
// secrets, notifications and idempotency keys. The package also maintains indexes and a hash of all
// records, enforces the legal state transitions, and provides CheckInvariants.
//
// Lifecycle decisions belong to package fsm, which applies commands through a Txn. This package
// reads no clock, does no I/O and starts no goroutines. A State is safe for concurrent use; a Txn
// is not.
//
// Each table and index is a persistent B-tree from package btree. A commit copies only the changed
// paths, so existing readers keep a consistent view. Records are shared between versions and must
// never be modified after they are read.
package state

import (
	"iter"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// State is an immutable version of the replicated state.
type State struct {
	index   uint64
	timeMS  int64
	hash    hashSum
	history history[entryDelta] // changes made by the most recent log entries
	watches jobWatches          // notifies WatchJob callers

	cluster     rowTree[*pb.ClusterMeta]       // single record under clusterKey
	jobs        rowTree[*pb.Job]               // by ID
	attempts    rowTree[*pb.Attempt]           // by job and epoch
	tasks       rowTree[*pb.Task]              // by job, epoch and rank
	nodes       rowTree[*pb.Node]              // by ID
	accounts    rowTree[*pb.NodeAccount]       // by node ID
	allocations rowTree[*pb.Allocation]        // by job, epoch and rank of the task
	queues      rowTree[*pb.Queue]             // by name
	tokens      rowTree[*pb.JoinToken]         // by ID
	requests    encodedTree[*pb.RequestRecord] // by idempotency key
	sequences   rowTree[*pb.NameSequence]      // by job name
	events      encodedTree[*pb.Event]         // by scope, log index and ordinal

	usage        rowTree[*pb.UsageDay]        // by day, queue and user
	reservations rowTree[*pb.Reservation]     // by name
	config       rowTree[*pb.SchedulerConfig] // single record under schedulerConfigKey
	checkpoints  rowTree[*pb.Checkpoint]      // by job, epoch, step and rank
	artifacts    rowTree[*pb.Artifact]        // by name
	versions     rowTree[*pb.ArtifactVersion] // by artifact name and version number
	accessKeys   rowTree[*pb.AccessKey]       // by ID
	users        rowTree[*pb.Person]          // by ID
	access       rowTree[*pb.AccessPolicy]    // single record under accessPolicyKey
	secrets      rowTree[*pb.Secret]          // by queue and name
	enrollments  rowTree[*pb.Enrollment]      // by node ID
	deletedJobs  rowTree[*pb.DeletedJob]      // by deletion time and job ID

	destinations   rowTree[*pb.Destination]    // by user and name
	outbox         rowTree[*pb.Notification]   // by destination, log index and ordinal
	notifySettings rowTree[*pb.NotifySettings] // single record under notifySettingsKey

	pools     rowTree[*pb.Pool]     // by name
	poolHosts rowTree[*pb.PoolHost] // by name

	volumes        rowTree[*pb.Volume]        // by ID
	removedVolumes rowTree[*pb.RemovedVolume] // by ID

	siteRuns rowTree[*pb.SiteRun] // by job ID

	deletedArtifacts rowTree[*pb.DeletedArtifacts] // by bucket

	indexes
}

// indexes holds lookup structures derived from the tables. Indexes are not stored in snapshots and
// are not part of the state hash.
type indexes struct {
	finishedByOrder *btree.Tree[*pb.Job] // submission order -> finished job
	unfinished      *btree.Tree[*pb.Job] // submission order -> unfinished job
	// Parent, submission order -> job that is neither pending nor finished.
	active         *btree.Tree[*pb.Job]
	finishedByTime *btree.Tree[string]     // finish time, job ID -> job ID; excludes array tasks
	jobNames       *btree.Tree[string]     // job name, reverse submission order -> job ID
	takenNames     *btree.Tree[string]     // queue, explicit job name -> ID of the unfinished job
	outputWriters  *btree.Tree[string]     // host path of a shared output, job ID -> ID of the unfinished job
	taskCounts     *btree.Tree[taskCounts] // unfinished attempt -> task counts
	nodeTasks      *btree.Tree[*pb.Task]   // node ID, task key -> task with an allocation on the node
	nodeNames      *btree.Tree[string]     // node name, node ID -> node ID
	attemptKeys    *btree.Tree[string]     // attempt, key ID -> ID of an API key that the attempt created
	requestTimes   *btree.Tree[string]     // time, idempotency key -> key eligible for garbage collection

	queueCounts  *btree.Tree[QueueCount] // queue name -> counts of unfinished jobs
	claims       *btree.Tree[string]     // set of IDs of jobs that have a claim
	cronJobs     *btree.Tree[string]     // set of IDs of unfinished cron jobs
	hookHolds    *btree.Tree[string]     // set of IDs of the jobs that satisfy isHeldByEvidence
	owned        *btree.Tree[string]     // owner job ID, relation, submission order -> owned job ID
	openChildren *btree.Tree[string]     // parent job ID, submission order -> unfinished child job without a stop request
	dependents   *btree.Tree[string]     // job ID, dependent job ID -> dependent job ID
	// Completions and stop requests to propagate; see propagation.go.
	propagations *btree.Tree[string]

	checkpointTotals *btree.Tree[checkpointTotals] // job ID -> counts of checkpoint records
	stepSummaries    *btree.Tree[stepSummary]      // job ID, age of the step -> counters of the step
	rankParts        *btree.Tree[*pb.Checkpoint]   // attempt, rank, age of the part -> tree part
	finishedParts    *btree.Tree[int32]            // attempt, fallback level, rank, revision, step -> rank
	coveredRanks     *btree.Tree[int32]            // attempt, rank -> number of parts that cover the rank
	matchProgress    *btree.Tree[*MatchProgress]   // job ID -> cache entry; empty after a restore

	// Node ID, checkpoint key -> checkpoint held by the node.
	nodeCheckpoints *btree.Tree[*pb.Checkpoint]
	// Node ID, version key -> artifact version held by the node.
	nodeArtifacts *btree.Tree[*pb.ArtifactVersion]
	inputJobs     *btree.Tree[string] // version key, job ID -> ID of an unfinished job with that input

	services         *btree.Tree[*pb.Job]  // submission order -> unfinished service
	replicas         *btree.Tree[*pb.Job]  // service ID, submission order -> unfinished replica
	finishedReplicas *btree.Tree[string]   // service ID, finish time, submission order -> replica ID
	nodeAddrs        *btree.Tree[nodeAddr] // node ID -> node address

	volumeNames *btree.Tree[string]     // name, queue, owner of a personal volume -> volume ID
	nodeVolumes *btree.Tree[*pb.Volume] // node ID, volume ID -> volume whose latest lease the node has
	volumeJobs  *btree.Tree[string]     // volume ID, job ID -> ID of an unfinished job that mounts the volume
}

// New returns an empty state at log index 0.
func New() *State {
	return &State{watches: newJobWatches(),
		cluster: newRowTree[*pb.ClusterMeta](), jobs: newRowTree[*pb.Job](),
		attempts: newRowTree[*pb.Attempt](), tasks: newRowTree[*pb.Task](),
		nodes: newRowTree[*pb.Node](), accounts: newRowTree[*pb.NodeAccount](),
		allocations: newRowTree[*pb.Allocation](), queues: newRowTree[*pb.Queue](),
		tokens: newRowTree[*pb.JoinToken](), requests: btree.New[encodedRecord[*pb.RequestRecord]](),
		sequences: newRowTree[*pb.NameSequence](), events: btree.New[encodedRecord[*pb.Event]](),
		usage: newRowTree[*pb.UsageDay](), reservations: newRowTree[*pb.Reservation](),
		config: newRowTree[*pb.SchedulerConfig](), checkpoints: newRowTree[*pb.Checkpoint](),
		artifacts: newRowTree[*pb.Artifact](), versions: newRowTree[*pb.ArtifactVersion](),
		accessKeys: newRowTree[*pb.AccessKey](), users: newRowTree[*pb.Person](),
		access: newRowTree[*pb.AccessPolicy](), secrets: newRowTree[*pb.Secret](),
		enrollments:  newRowTree[*pb.Enrollment](),
		deletedJobs:  newRowTree[*pb.DeletedJob](),
		destinations: newRowTree[*pb.Destination](), outbox: newRowTree[*pb.Notification](),
		notifySettings: newRowTree[*pb.NotifySettings](),
		pools:          newRowTree[*pb.Pool](), poolHosts: newRowTree[*pb.PoolHost](),
		volumes:        newRowTree[*pb.Volume](),
		removedVolumes: newRowTree[*pb.RemovedVolume](),

		deletedArtifacts: newRowTree[*pb.DeletedArtifacts](),

		siteRuns: newRowTree[*pb.SiteRun](),
		indexes: indexes{
			finishedByOrder: btree.New[*pb.Job](), active: btree.New[*pb.Job](), unfinished: btree.New[*pb.Job](), finishedByTime: btree.New[string](),
			jobNames: btree.New[string](), takenNames: btree.New[string](), taskCounts: btree.New[taskCounts](),
			outputWriters: btree.New[string](),
			nodeTasks:     btree.New[*pb.Task](), nodeNames: btree.New[string](), requestTimes: btree.New[string](),
			queueCounts: btree.New[QueueCount](), claims: btree.New[string](),
			hookHolds:   btree.New[string](),
			attemptKeys: btree.New[string](),
			cronJobs:    btree.New[string](), owned: btree.New[string](), openChildren: btree.New[string](),
			dependents: btree.New[string](), propagations: btree.New[string](), nodeCheckpoints: btree.New[*pb.Checkpoint](),
			nodeArtifacts: btree.New[*pb.ArtifactVersion](), inputJobs: btree.New[string](),
			checkpointTotals: btree.New[checkpointTotals](),
			stepSummaries:    btree.New[stepSummary](),
			rankParts:        btree.New[*pb.Checkpoint](),
			finishedParts:    btree.New[int32](),
			coveredRanks:     btree.New[int32](),
			matchProgress:    btree.New[*MatchProgress](),
			services:         btree.New[*pb.Job](), replicas: btree.New[*pb.Job](), finishedReplicas: btree.New[string](), nodeAddrs: btree.New[nodeAddr](),
			volumeNames: btree.New[string](),
			nodeVolumes: btree.New[*pb.Volume](),
			volumeJobs:  btree.New[string](),
		},
	}
}

// Index returns the index of the last log entry applied to this state, or 0 for the empty state.
func (s *State) Index() uint64 { return s.index }

// TimeMS returns the latest leader timestamp in the applied log, in Unix milliseconds. The value
// never decreases.
func (s *State) TimeMS() int64 { return s.timeMS }

// Hash returns the hash of all records. States with equal records have equal hashes, regardless of
// the log index or the order of the changes.
func (s *State) Hash() [32]byte { return s.hash.Bytes() }

// SamePolicy reports whether two states share the same queues, reservations and scheduler
// configuration. It compares three pointers.
func (s *State) SamePolicy(other *State) bool {
	return s.queues == other.queues && s.reservations == other.reservations && s.config == other.config
}

// SameWork reports whether two states share the same jobs, attempts, tasks, nodes, cluster record and policy.
// It compares pointers. An entry that changes only stored content, keys or users keeps all of these.
func (s *State) SameWork(other *State) bool {
	sameJobs := s.jobs == other.jobs && s.attempts == other.attempts && s.tasks == other.tasks
	sameNodes := s.nodes == other.nodes && s.accounts == other.accounts
	return sameJobs && sameNodes && s.cluster == other.cluster && s.SamePolicy(other)
}

var clusterKey = []byte("cluster")

// jobsFromIndex iterates over the jobs whose IDs are stored in index under keys that start with
// prefix.
func (s *State) jobsFromIndex(index *btree.Tree[string], prefix []byte) iter.Seq[*pb.Job] {
	return func(yield func(*pb.Job) bool) {
		for id := range valuesWithPrefix(index.Root(), prefix) {
			if !yield(s.Job(id)) {
				return
			}
		}
	}
}

// Cluster returns the cluster metadata record, or nil before InitCluster is applied.
func (s *State) Cluster() *pb.ClusterMeta { return lookupRecord(s.cluster, clusterKey) }
