// Package scheduler decides which pending jobs start now and on which devices. Schedule is a
// pure function: the same Snapshot and Policy always produce the same Plan. The caller builds the
// snapshot and commits the plan.
//
// A pass (scheduling_pass.go) visits pending jobs by priority and fair share (order.go) and checks
// their quotas (quota.go). It places each gang atomically (gang.go) on the nodes that fit its tasks
// (filter.go) and score best (score.go). Equal requests share one ranking of nodes (shape_index.go).
//
// A job that does not fit may preempt others (preempt.go) and claim the capacity that they release
// (claim.go). Otherwise, later jobs may pass it until it has been pending for Policy.HoldAfterMS.
// The pass then reserves capacity for it from its predicted start time (timeline.go, backfill.go),
// or immediately if no start time can be predicted (hold.go). A wide job that has waited for hours
// goes ahead of other queues (starvation.go, replica_moves.go). Nodes in a reservation are closed to
// jobs that would overlap it (reservation_window.go). The explain files report why a job is pending.
package scheduler

// Policy holds the scheduler settings that an operator can change. A zero field selects the
// default.
type Policy struct {
	Order           OrderPolicy    // order of jobs with equal priority
	Backfill        BackfillPolicy // which jobs may overtake a blocked job
	NoPreempt       bool           // disables preemption
	MinRunMS        int64          // run time before a job can be preempted; default 60,000; negative: no minimum
	RestartMS       int64          // restart cost of a job that specifies none; default 30,000
	ClaimMS         int64          // lifetime of a claim; default 120,000
	MaxReservations int            // blocked jobs that get a reservation; default 1, 100 if conservative, none under OrderIndex with preemption; negative: none

	HoldAfterMS    int64 // time pending before capacity is kept for a blocked job; default 30,000
	StarvedAfterMS int64 // time pending before a wide job goes first among the jobs of its priority; default 4 hours; negative: never
	MaxHolds       int   // blocked jobs that may hold nodes at once; default 1; negative: none
	MaxGangs       int   // jobs placed per plan; default 256
	MaxTasks       int   // tasks placed per plan, unless the first gang is larger; default 8,192

	thorough bool // disables shortcuts in the victim search; for tests
}

// OrderPolicy selects the order of pending jobs with equal priority.
type OrderPolicy int

// The order policies.
const (
	OrderFair  OrderPolicy = iota // by fair share over the queue tree, then by submission
	OrderFIFO                     // by submission only
	OrderIndex                    // by ascending Job.Index; a job may preempt jobs with more than twice its index
)

// BackfillPolicy selects which jobs may overtake a blocked job.
type BackfillPolicy int

// The backfill policies.
const (
	BackfillEASY         BackfillPolicy = iota // jobs that do not delay the first blocked job
	BackfillConservative                       // jobs that do not delay any earlier blocked job
	BackfillNone                               // no jobs: strict order
)

// Default values of Policy fields.
const (
	defaultHoldAfterMS    = 30_000
	defaultStarvedAfterMS = 4 * 3_600_000
	defaultMaxHolds       = 1
	DefaultMaxGangs       = 256
	defaultMaxTasks       = 8192

	defaultMinRunMS  = 60_000
	DefaultRestartMS = 30_000
	defaultClaimMS   = 120_000

	maxReservationsEASY         = 1
	maxReservationsConservative = 100
)

func (p Policy) withDefaults() Policy {
	if p.HoldAfterMS == 0 {
		p.HoldAfterMS = defaultHoldAfterMS
	}
	if p.StarvedAfterMS == 0 {
		p.StarvedAfterMS = defaultStarvedAfterMS
	}
	if p.MaxHolds == 0 {
		p.MaxHolds = defaultMaxHolds
	}
	if p.MaxGangs <= 0 {
		p.MaxGangs = DefaultMaxGangs
	}
	if p.MaxTasks <= 0 {
		p.MaxTasks = defaultMaxTasks
	}
	if p.MinRunMS == 0 {
		p.MinRunMS = defaultMinRunMS
	}
	if p.RestartMS <= 0 {
		p.RestartMS = DefaultRestartMS
	}
	if p.ClaimMS <= 0 {
		p.ClaimMS = defaultClaimMS
	}
	if p.MaxReservations == 0 {
		switch {
		case p.Backfill == BackfillConservative:
			p.MaxReservations = maxReservationsConservative
		case p.Order == OrderIndex && !p.NoPreempt: // a long-pending job preempts others, so it needs no reservation
			p.MaxReservations, p.MaxHolds = -1, -1
		default:
			p.MaxReservations = maxReservationsEASY
		}
	}
	return p
}

// Plan is the result of one scheduling pass. A Plan is immutable and keeps references to its
// snapshot. Explain is safe for concurrent use.
type Plan struct {
	Placements        []Placement   // must be applied in this order
	Pending           []UnplacedJob // jobs that remain pending, in scheduling order
	Truncated         bool          // the pass reached a limit; another pass may place more jobs
	PreemptionLimited bool          // the victim search reached a limit; a pass after this plan may find victims
	Evictions         []Eviction    // attempts to stop; applied before Placements
	Claims            []ClaimUpdate // claims to set or clear; applied after Evictions
	Replacements      []Replacement // idle replicas to stop, now or later
	Moves             []string      // IDs of the replicas to replace on other nodes; every plan lists all unfinished moves
	History           History       // for the next pass

	policy       Policy
	nowMS        int64
	jobs         []Job   // sorted by sortPendingJobs
	visitOrder   []int32 // 1-based position in scheduling order, by index in jobs
	nodes        []Node
	running      []RunningAttempt
	cpuPerGPU    float64
	reservations []*backfillReservation
	starvesAtMS  map[string]int64    // when each wide job may become the starved job, by job ID
	claimedJobID string              // ID of some job with an active claim; empty if there is none
	placed       map[int]bool        // by index in jobs
	blocks       map[int]blockReason // obstacles other than lack of capacity, by index in jobs
	snapshot     Snapshot
	estimates    startEstimates
	positions    positionIndex
	explained    explainCache // capacity models for Explain; built on first use
}

// HasChanges reports whether the plan contains any placement, eviction or claim.
func (p *Plan) HasChanges() bool { return len(p.Placements)+len(p.Evictions)+len(p.Claims) > 0 }

// Placement assigns nodes and devices to all tasks of one job.
type Placement struct {
	JobID  string
	Tasks  []TaskPlacement // by rank
	Counts []int32         // tasks per role; nil means each role's Count
	Reason string          // one sentence without a final period
}

// Eviction stops all tasks of a live attempt.
type Eviction struct {
	JobID  string
	Epoch  uint64
	Kind   EvictionKind
	For    string // ID of the job that gets the freed capacity, if any
	Reason string // one sentence without a final period
}

// EvictionKind is the reason for an eviction. The values match the protobuf enum.
type EvictionKind int

// The kinds of evictions.
const (
	EvictPriority EvictionKind = iota + 1 // preempted by a job of higher priority
	EvictReclaim                          // a queue reclaims capacity that it lent
	EvictResize                           // restarts with a different task count
	EvictDrain                            // a node is drained or reserved
	EvictFair                             // preempted for fairness, usually by a job of equal priority
)

// ClaimUpdate sets the claim of a job. A nil Claim clears the job's claim.
type ClaimUpdate struct {
	JobID  string
	Claim  *Claim
	Reason string
}

// TaskPlacement is the node, devices and ports assigned to one task.
type TaskPlacement struct {
	NodeID  string
	Devices []DeviceGrant
	Ports   []int32 // the rendezvous port, if the task has one, comes first
}

// DeviceGrant is a device, or a share of a device, allocated to a task.
type DeviceGrant struct {
	DeviceID string
	Share    int32  // thousandths of the device
	Memory   int64  // bytes
	Model    string // device model, if known
}

// UnplacedJob is a job that remains pending after a pass.
type UnplacedJob struct {
	JobID   string
	Held    []string // IDs of the nodes on which capacity is kept for the job
	StartMS int64    // expected start, Unix milliseconds; 0 if unknown
	Starved bool     // the job is a wide job that goes ahead of other queues
}

// Schedule runs one scheduling pass and returns the plan. It does not modify the snapshot, but the
// plan keeps references to the snapshot's data.
func Schedule(s Snapshot, policy Policy) *Plan { return new(PassCache).Schedule(s, policy) }
