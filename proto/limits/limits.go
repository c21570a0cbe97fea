// Package limits defines the limits that several llmos components share, so that one component does
// not accept input that the next rejects. A limit that only one package uses belongs in that
// package.
//
// Limits marked "fsm" are checked by package fsm and must never change. Servers of different
// versions apply the same Raft log and must reach the same state.
package limits

// Limits on text.
const (
	IDBytes   = 128  // fsm: ID or name of a job, node, queue or served model
	TextBytes = 1024 // fsm: reason or stored path
)

// DefaultPriority is the priority of a job that sets none. fsm uses the value as the priority limit
// of security.multi_team.
const DefaultPriority = 50

// NodeAddresses is the maximum number of IP addresses that a node reports (fsm).
const NodeAddresses = 64

// HookFailures is the maximum number of hook failures that a node reports (fsm).
const HookFailures = 16

// Limits per job.
const (
	SpecBytes       = 768 << 10   // spec as submitted
	StoredSpecBytes = 1 << 20     // fsm: spec with the server's additions
	Roles           = 64          // fsm
	Tasks           = 4096        // fsm: across all roles
	Priority        = 100         // fsm
	Retries         = 1000        // fsm
	Spares          = 64          // fsm
	Dependencies    = 64          // fsm: jobs listed in after
	ArraySize       = 10_000      // fsm
	ArrayIndex      = 999_999_999 // fsm: highest array index
	ScheduleBytes   = 256         // fsm: cron schedule
	AffinityNames   = 64          // fsm: names in each of near and apart
	Checkpoints     = 100         // fsm: retained checkpoints
	ConditionParts  = 256         // fsm: parts of a node condition
	ConditionDepth  = 16          // fsm
)

// CheckpointShards is the number of checkpoint records of one job, which has one record per step and
// rank (fsm).
const CheckpointShards = 65_536

// Limits per role of a job.
const (
	Ports        = 64   // fsm
	Inputs       = 64   // fsm
	Outputs      = 16   // fsm
	Devices      = 1024 // fsm: per task and per node
	DeviceModels = 64   // fsm: acceptable models for a task
	Secrets      = 64   // fsm
)

// Limits on secrets.
const (
	SecretBytes         = 64 << 10 // one value
	PersonalSecrets     = 100      // fsm: number per user
	ClusterSecrets      = 10_000   // fsm: number in the cluster
	ClusterSecretsBytes = 64 << 20 // fsm: all encrypted values together
)

// Limits on notifications.
const (
	UserDestinations         = 20     // fsm: destinations of one user
	ClusterDestinations      = 2_000  // fsm
	DestinationAddressBytes  = 2048   // fsm: URL, email address or SMTP password
	AllowlistEntries         = 256    // fsm
	DestinationOutbox        = 2_000  // fsm: pending notifications of one destination
	UserOutbox               = 4_000  // fsm: pending notifications of one user
	ClusterOutbox            = 20_000 // fsm: pending notifications of all destinations
	DestinationOutboxReserve = 10     // fsm: pending notifications that a destination can keep beyond ClusterOutbox
)

// Evaluations is the number of unfinished jobs that one job's checkpoints can have. Each keeps a checkpoint.
const Evaluations = 32

// Limits per service.
const (
	Replicas       = 1000
	OwnedServices  = 16        // fsm: services of one job
	ServedModels   = 64        // fsm: model names
	ProbeArgs      = 64        // fsm: arguments of a probe command
	ProbeThreshold = 1_000_000 // fsm: consecutive failures or successes
)

// Limits on the inputs that are recorded for a built environment.
const (
	BuildInputs           = 64  // fsm
	BuildInputNameBytes   = 256 // fsm
	BuildInputDigestBytes = 32  // fsm
)

// Limits per progress line.
const (
	ProgressValues    = 32
	ProgressNameBytes = 64
)

// DefaultLogRetentionMS is how long task logs are kept if their queue sets no retention.
const DefaultLogRetentionMS = 7 * 24 * 60 * 60 * 1000

// DeletedFilesPerReport is the number of deletions of results in one report of a node.
const DeletedFilesPerReport = 128

// JobsPerDelete is the maximum number of jobs in one DeleteJobs request.
const JobsPerDelete = 256

// Limits on queues, reservations and join tokens.
const (
	Queues        = 1000                      // fsm
	QueueDepth    = 8                         // fsm: levels below the root
	QueueWeight   = 10_000                    // fsm
	QueueQuotas   = 32                        // fsm: per queue
	RunAs         = 64                        // fsm: users listed per queue
	ReservedNodes = 10_000                    // fsm: nodes named per reservation
	ReservationMS = 366 * 24 * 60 * 60 * 1000 // fsm: duration of a reservation
	JoinTokenMS   = 30 * 24 * 60 * 60 * 1000  // lifetime of a join token
)

// Limits per certificate signing request.
const (
	CSRBytes         = 16 << 10
	CertificateHosts = 32 // DNS names and IP addresses
	HostBytes        = 253
)

// NameLookups is the maximum number of user IDs that one ListPeople request resolves to names.
const NameLookups = 1000

// Limits of Slurm jobs.
const (
	SlurmPayloadBytes  = 512 << 10 // fsm: compressed script, arguments and environment
	SlurmOptions       = 64        // stored options
	SlurmOptionBytes   = 4096      // value of one option
	SlurmSteps         = 128       // fsm: step records of one job
	SlurmStepTextBytes = 256       // fsm: name and node list of a step record
)

// GPUMeterReadings is the maximum number of readings in one ChargeGpuMeters command.
const GPUMeterReadings = 512

// StoreReserveBytes is the disk space that a node's content store leaves free.
const StoreReserveBytes = 256 << 20

// JobsPerStop is the maximum number of jobs in one StopJobs request.
const JobsPerStop = 256
