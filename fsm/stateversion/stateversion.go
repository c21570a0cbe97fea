// Package stateversion lists the state version that introduced each replicated behavior.
//
// Servers of different releases apply the same log during an upgrade, and must compute the same
// state. Code therefore checks State.Supports or Txn.Supports before it uses a behavior that an
// earlier release lacks. fsm.StateVersion is the newest version.
//
// A check stays as long as its removal would change a stored byte for any log that a release can have
// written. The servers of a cluster replay from different snapshots, so their state hashes would differ.
// A command or a field that only the leader sets needs no check, because no leader proposes it before its
// version. A message that the leader copies from a client or an agent needs one, because an old leader
// keeps the fields that it does not know.
package stateversion

// FirstRelease is the state version of the first release. No release created a cluster with a
// lower version. A binary that does not report its newest version supports this one.
const FirstRelease = 5

// Two logs that each release recorded in fsm/testdata start below FirstRelease, and contain
// commands that must stay rejected.
const (
	Checkpoints = 3
	Artifacts   = 4
)

// State version 6.
const (
	Access            = 6 // users, roles, and the caller of each command
	Archive           = 6 // the job archive, deletion of unused job names, the limit on idempotency keys
	ArrayIndices      = 6 // explicit array indices, and per-index dependencies and output names
	GPUCharging       = 6 // tasks are charged for GPU capacity that they make unusable
	JobTotals         = 6 // lifetime job totals and the time of the last backup
	LargeQueue        = 6 // a limit of more than a million unfinished jobs
	MemoryCheckpoints = 6 // checkpoints that are kept in memory
	NodeKeys          = 6 // agent key hashes in node records
	OutputDisk        = 6 // disk space allocated for task outputs
	Reachability      = 6 // node reports of reachability and mountable directories
	Remarks           = 6 // the Remark command
	Results           = 6 // tasks succeed although an output was not stored; array results are retained separately
	RetryBackoff      = 6 // retry backoff and blameless failures
	Secrets           = 6 // secrets of queues
	StopIsNotFailure  = 6 // a stopped job does not satisfy a "failed" dependency
)

// State version 7.
const (
	AttemptNumbers = 7 // jobs record earlier epochs, and stored text shows attempt numbers
	AuxiliaryRoles = 7 // roles that do not train, and need not save checkpoints
	// Departure drains a node that announces its departure. A task that its node has lost also
	// overrides the earlier failure of another rank.
	Departure = 7
	// DurableContent requires a definite answer from every holder before a step is marked as broken,
	// keeps the last replicated step, and adopts content after a restore.
	DurableContent = 7
	Enrollment     = 7 // reusable join tokens and ephemeral nodes
	LastCopies     = 7 // RemoveNode.keep_last_copies and the count of lost checkpoints
	ModelSizes     = 7 // a GPU model name without a memory size matches every size
	// Pipelines binds inputs to the outputs of dependencies, adds skipped jobs, and makes a cron run
	// wait for the run that it replaces.
	Pipelines     = 7
	PlainText     = 7 // reworded text in stored records, which names users by name instead of by ID
	ProgramFailed = 7 // Task.program_failed
	// Revisions adds checkpoint revisions and fallback levels. Jobs do not resume from a first step
	// that may lack shards.
	Revisions = 7
	Stores    = 7 // stores outside the cluster
	// Tenants adds rights limits, Unix accounts, expiring logins and the revocation of single
	// credentials. It applies the limits of ancestor queues, and scopes job references, idempotency
	// keys and model names.
	Tenants = 7
	// UnifiedMemory adds Device.unified_memory and Device.nvlink_domain. On a node with unified
	// memory, a task's GPU memory is allocated from the host's memory.
	UnifiedMemory = 7
	UploadedCode  = 7 // temporary artifact versions and Node.task_platform
)

// State version 8.
const (
	AdapterNames     = 8 // the adapter names of services, which conflict like model names
	BuildInputs      = 8 // the build inputs of artifact versions
	CheckpointTrees  = 8 // checkpoints that are whole directories
	ContentKeyEpochs = 8 // rotation of the content key
	ControlKeys      = 8 // AccessKey.control
	EndReasons       = 8 // typed reasons for the end of jobs, attempts and idle replicas
	Experiments      = 8 // metric summaries, divergence and sweeps
	GPUUsage         = 8 // GPU time by model, used GPU time and waiting time in the usage records
	IdleGPUs         = 8 // Queue.idle_gpus
	Hooks            = 8 // drains for failed site hooks and for rolling maintenance
	JobControl       = 8 // job numbers, singleton jobs, requeue, start times and Slurm jobs
	MultiTeam        = 8 // the setting security.multi_team
	Notifications    = 8 // notification destinations, the outbox and JobSpec.notify
	// Origins adds the origin of artifact versions and the nodes' sandbox reports. Each queue owns the
	// artifact names below the queue's name.
	Origins       = 8
	Evaluations   = 8 // JobSpec.each_checkpoint
	OwnedServices = 8 // services that a job owns
	// RelayedReplicas adds Node.behind_nat, and allows replicas on nodes that accept no inbound
	// connections.
	RelayedReplicas = 8
	Weights         = 8 // services whose weights follow a job or an artifact
)

// State version 9.
const (
	Admission   = 9 // the rights rules of package admission, Job.last_rejection and the transfer of spares
	AnyNodeSize = 9 // a job with whole_node gets all resources of whichever nodes it is placed on
	ArrayStart  = 9 // Job.copies_started, and dependencies on the start of an array
	NiceChanges = 9 // SlurmChange.nice
	ArrayResume = 9 // each element of an array resumes from the same index of another array
	BestRuns    = 9 // a sweep's tags and the inputs of its dependents come from the best run
	CrashLoops  = 9 // ServiceStatus.crashes, and the event and the notification for a crash loop
	// IndirectNotifications reports a failed dependency and a rejected cron run as failures, and sends
	// the warnings of array elements and inner jobs to the subscribers of their owner.
	IndirectNotifications = 9
	// EvaluationMetrics adds Job.evaluation_metrics, and keeps a job until its evaluations finish.
	EvaluationMetrics = 9
	// InnerJobs resolves the inputs of services and evaluations with those of their owner, and passes the
	// owner's labels and priority changes to evaluations.
	InnerJobs = 9
	// RemovalLoss adds Node.local_data and Drain.working_gpus. A copy in a store counts as a copy, and a
	// connected node of a pool can be removed by force.
	RemovalLoss = 9
	// BillingEnd charges a task when the task is lost, and charges nothing afterward.
	BillingEnd = 9
	// JobHookLimit limits the nodes that the prolog and epilog of one job drain, and then holds the job.
	JobHookLimit = 9
	// WrittenFiles stores the files that tasks write, and does not retry a job whose output is missing.
	WrittenFiles = 9
	// WeightsAsContent replicates the current weights of a service, adopts loaded weights after a restore,
	// and returns to the initial weights when a job starts again from the beginning.
	WeightsAsContent = 9
	// KeeperRanks adds Attempt.keeper_ranks and Node.restore_support, and prunes the tree that a live attempt
	// resumed from once no task can need it.
	KeeperRanks          = 9
	LateParts            = 9 // the late parts of a rank do not displace newer incomplete recovery points
	NamedPrunes          = 9 // PruneCheckpoints.steps also limits the pruning of checkpoints on disk
	HiddenArtifacts      = 9 // an artifact that the actor may not list is reported as missing
	NestedContainers     = 9 // Queue.nested_containers
	OwnJobNames          = 9 // a job name in a spec prefers the submitter's own job
	PersonalSecrets      = 9 // secrets that only the jobs of one user receive
	PoolHostCommands     = 9 // a pool's host keeps the commands that the pool had when it requested the host
	PoolTrials           = 9 // a pool's host fails if it does not start its work, and failing pools send notifications
	SavedModels          = 9 // CheckpointSpec.model, and the models in a CheckpointTree
	ServiceKeyRevocation = 9 // RemoveAccessKey also revokes the key of a job's services
	SlurmStepErrors      = 9 // Job.slurm_step_error
	WeightsNames         = 9 // a service reserves the name of its weights artifact
)

// State version 10.
const (
	ArrayOutputs      = 10 // the versions of an array's indices form one input
	DropOldestSave    = 10 // at the limit of checkpoint shards, the oldest step is deleted and the new save is stored
	HookEvidence      = 10 // Job.hook_evidence and Node.prolog_history decide about holds and repeated drains
	LateRejections    = 10 // the rejected checkpoint of an earlier attempt is recorded as an event
	NetworkGroups     = 10 // Node.network_group, which allows gangs on outbound-only nodes that reach each other
	NodeAddresses     = 10 // nodes report their IP addresses
	PersonalKeys      = 10 // AccessKey.personal, for the API keys of members and tasks
	ReleaseAwaitsLogs = 10 // the release of a pool's ready node is rejected until the node has counted its logs
	// RestoredSaves matches the saves that ranks have restored, and lets a rank that has succeeded
	// contribute its last part to later steps.
	RestoredSaves   = 10
	SaveOrder       = 10 // the record of an upload identifies one of several saves with the same registration time
	SeparateOutputs = 10 // admission rejects runs that could write one output path at the same time
	SiteRuns        = 10 // the rounds of jobs that train across sites, and the reserved names of their artifacts
	StoredModels    = 10 // a sweep selects its best run by the value that belongs to the stored model
	// StoredWheels lets an environment build publish its wheels as a second output. Such a build sends no
	// notifications, like a build with one output.
	StoredWheels    = 10
	TaskDefaultUser = 10 // Task.default_user
	TaskNetwork     = 10 // Node.task_network
	// TemporaryOutputCheck rejects a job whose temporary output names an artifact of another queue. With
	// earlier versions, such a job runs and then fails.
	TemporaryOutputCheck = 10
	UnstoredFiles        = 10 // Task.unstored_files and partial_save; a removal counts the partial step of a finished job
	Volumes              = 10 // volumes, and the reserved names of their artifacts
)

// State version 11, which is not released yet.
const (
	FullDiskTasks = 11 // a node with a full disk accepts the tasks that mount its volumes
	VolumeHistory = 11 // versions of volumes in use, their history, and the rule for their deletion
	ManagedCopies = 11 // copies of volumes and temporary inputs in the store of a queue
	QueueSecrets  = 11 // a job can name a secret as QUEUE/NAME, and a task must do so to bypass a personal secret
	// CompleteOutputs fails a task with an unstored output, merges the outputs of a role's tasks, moves tags
	// when a job succeeds, and fails a job whose input would omit the output of a dependency.
	CompleteOutputs = 11
	GuardedReplicas = 11 // a new replica has a guard port, through which the gateways and the service's owner connect
	LeftOutSites    = 11 // a site that has missed too many rounds is not retried
	TaskUmask       = 11 // RoleSpec.umask
	LastingResults  = 11 // the checkpoints and written files of a finished job do not expire, and an event records each deletion
	TeamDefaults    = 11 // security.multi_team starts with the second team, nodes trust queues, and each user token names its user
	LastingNumbers  = 11 // an artifact continues the version numbers of a deleted artifact with the same name
	RenamedShards   = 11 // each step waits for a rank that has written a shard under a temporary name
	Purposes        = 11 // Artifact.purpose
	FilesSums       = 11 // ArtifactVersion.files_sha256, by which versions that differ only in times count as identical
	ArrayRecords    = 11 // pins, copies, tags and expiry apply to the whole output of an array
	PinnedImages    = 11 // Job.images
)
