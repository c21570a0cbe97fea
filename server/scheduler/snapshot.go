package scheduler

import (
	"slices"
	"strings"

	"llmos/proto/taskconventions"
	"llmos/server/scheduler/fairshare"
	"llmos/server/scheduler/packing"
)

// Snapshot is the cluster state that a pass reads. The caller and the resulting plan share the
// slices, which must not be modified afterward.
type Snapshot struct {
	NowMS        int64            // Unix milliseconds
	Nodes        []Node           // in any order; ties go to the lowest ID
	Pending      []Job            // in any order
	Running      []RunningAttempt // live attempts, in any order
	Queues       []Queue          // the queue tree, in any order; empty disables quotas and fair share
	Past         []PastUsage      // decayed past usage by queue and user
	Reservations []Reservation    // advance reservations and maintenance windows, in any order
	Packing      *packing.Prices  // prices from a PriceLearner; if nil, fixed weights are used
	Sizes        []DesiredSize    // target sizes of pending and running elastic jobs, in any order
	Turnover     *ReplicaTurnover // nil unless requests are waiting for a pending replica
	Kept         []KeptCapacity   // capacity that services keep during rollouts
	History      History          // from the previous plan; may be zero
}

// DesiredSize is the target task count for each role of an elastic job, as computed by package
// elastic. A job grows to the target only if the larger gang fits and no pending job needs the
// capacity.
type DesiredSize struct {
	JobID  string
	Counts []int32 // by role
}

// NodeStatus is the connection state of a node.
type NodeStatus int

// The node statuses. Only a ready node gets new tasks.
const (
	NodeReady       NodeStatus = iota
	NodeUnreachable            // the node has no session, but may reconnect
	NodeLost                   // unreachable for so long that its tasks were replaced
)

// Node describes a host's capacity and free resources.
type Node struct {
	ID       string
	Name     string // display name
	Status   NodeStatus
	CPU      int64 // capacity, millicores
	CPUFree  int64
	Memory   int64 // capacity, bytes
	MemFree  int64
	Disk     int64 // capacity for tasks, bytes; 0 if disk is not accounted
	DiskFree int64 // can be negative because of DiskTaken
	PortMin  int32 // inclusive range of ports for tasks; 0 if there is none
	PortMax  int32
	Ports    []int32           // ports in use, sorted
	Devices  []Device          // in allocation order, with neighboring devices adjacent
	Labels   map[string]string // for topology domains and constraints
	Holdings []JobHolding      // allocations by job, for pending reasons and port blocks

	Version            uint64          // increases with every change to the node; 0 disables caching
	Drained            bool            // gets no new tasks; set by an operator or because of Unfit
	MemReserved        int64           // bytes reserved for the system, not included in Memory
	DiskTaken          int64           // bytes used by files that belong to no task; already subtracted from DiskFree
	HookFailure        string          // the failure of a site hook that drained the node; implies Drained
	Unfit              bool            // the node has a problem, such as a hardware error; implies Drained
	Outdated           bool            // the agent is older than the cluster's state version; implies Unfit
	OnlyDiskFull       bool            // a full disk is the only reason for Drained; see full_disk.go
	VolumeDiskFree     int64           // bytes available to volumes; read only if Disk is set and a job has Volumes
	Rented             bool            // the node belongs to a node pool, which deletes the node when it is idle
	NoContainerRuntime bool            // the node cannot run container images
	Artifacts          []InputArtifact // artifacts stored on the node, by ID
	LinkRate           float64         // measured network bandwidth, bytes per second; 0 if unknown
}

// InputArtifact is an artifact that a job reads or a node stores.
type InputArtifact struct {
	ID    string
	Bytes int64
}

// CheckpointLocation describes a job's latest checkpoint. Bytes is the amount that one rank needs.
type CheckpointLocation struct {
	Bytes int64
	// Holders lists, by rank, the IDs of the nodes that store the rank's part. The node that saved
	// the part comes first.
	Holders [][]string
}

// ProfileTPU is the Profile value of TPUs. It ensures that only jobs that request a TPU get one.
const ProfileTPU = "tpu"

// Device describes an accelerator's capacity and free resources.
type Device struct {
	ID        string
	Model     string
	Memory    int64 // capacity, bytes
	MemFree   int64
	ShareFree int32  // thousandths of the device
	Available bool   // healthy and able to take new tasks
	Unified   bool   // the device uses the host's memory
	NUMA      int32  // NUMA node; negative if unknown
	Island    string // shared by devices linked by NVLink or similar; empty if unknown
	Profile   string // MIG profile of a slice, or ProfileTPU; empty for a whole GPU
}

// JobHolding is an allocation of a job on one node.
type JobHolding struct {
	JobID          string
	RendezvousPort int32 // 0 if the allocation has none
}

// Job is a pending job.
type Job struct {
	ID             string
	Priority       int32  // higher first
	Nice           int32  // a positive value goes after lower values of equal priority; the caller reorders for negative values
	Submit         uint64 // submission index; orders jobs of equal priority
	Ordinal        uint32 // order within one submission
	MovedToFrontAt uint64 // when the job was moved ahead of its owner's other jobs, or 0; the caller does the reordering
	WaitedMS       int64  // time since submission
	Attempt        uint64 // epoch of the next attempt; seeds the port selection
	Roles          []Role // ranks are assigned in role order
	More           bool   // equivalent jobs behind this job were omitted and may be next, so placing this job ends the pass
	Rendezvous     bool   // rank 0 needs an extra port
	Replacement    bool   // running work waits for this job, so it gets free capacity before all other jobs
	PartOf         string // ID of the trainer or the service for which the job works, if any

	Queue        string // name of a leaf queue; empty if queues are not used
	User         string
	Group        string  // ID of the job's array or service, if any
	GroupMax     int32   // maximum running jobs in the group; 0 means no limit
	AntiAffinity bool    // prefer nodes without other jobs of the group, for redundancy
	LimitMS      int64   // time limit; 0 means no limit
	Q50, Q90     int64   // quantiles of the predicted run time, milliseconds; 0 if unknown
	Index        float64 // priority index for OrderIndex; positive, lower first
	DeadlineMS   int64   // Unix milliseconds; 0 means no deadline
	NoPreempt    bool    // the job cannot be preempted, and therefore cannot borrow quota

	Where       *NodeExpr          // condition that nodes must satisfy; may be nil
	Within      string             // label whose domain must contain the whole gang, such as "node", "rack" or "zone"
	Prefer      string             // like Within but not required; by default, the smallest domain that fits
	Spread      string             // label, or "node", over whose domains each role must be spread evenly
	Skew        int32              // maximum difference in task count between two Spread domains; at least 1
	OneNetwork  bool               // all tasks must be in one network; see NetworkLabel
	OnePerNode  bool               // no two tasks may share a node
	Near, Apart []string           // names of jobs with which the job must, or must not, share nodes
	Avoid       []string           // IDs of nodes to use only if the job fits nowhere else
	Inputs      []InputArtifact    // artifacts that the job reads
	Checkpoint  CheckpointLocation // checkpoint from which the job resumes
	Volumes     *VolumeSpace       // disk space that the volumes of the job's only task need; may be nil
	Reservation string             // name of the advance reservation to run in, if any
	Claim       *Claim             // resources kept for the next attempt; may be nil
}

// Claim is a set of slots that is kept for a job's next attempt.
type Claim struct {
	Kind    ClaimKind
	UntilMS int64 // expiry time, Unix milliseconds
	Slots   []Slot
	Counts  []int32 // tasks per role in the next attempt; nil means each role's Count
}

// ClaimKind is the reason for a claim.
type ClaimKind int

// The kinds of claims.
const (
	ClaimRepair  ClaimKind = iota + 1 // slots that remain after the job lost a node
	ClaimPreempt                      // slots that the victims of a preemption release
	ClaimResize                       // slots of an elastic job at its new size
	claimKept                         // slots from Snapshot.Kept; never stored
)

// Slot is the resources on one node that are allocated to a task or claimed for a task.
type Slot struct {
	NodeID  string
	CPU     int64 // millicores
	Memory  int64 // bytes
	Disk    int64 // bytes
	Ports   int32 // number of ports
	Place   int32 // in a claim, 1 + the rank that must use the slot; 0 for any rank
	Devices []DeviceGrant
	Blocked DeviceGrant // other devices of the node that the task leaves without CPU or memory
}

// RunningAttempt is an attempt that currently has resources allocated.
type RunningAttempt struct {
	JobID        string
	PartOf       string // see Job.PartOf
	Name         string // job name, for near and apart
	Queue, User  string
	Group        string
	Priority     int32
	Epoch        uint64
	Submit       uint64 // same as Job.Submit
	Ordinal      uint32
	Slots        []Slot // by rank
	StartedMS    int64  // time of placement, Unix milliseconds
	CheckpointMS int64  // time of the latest checkpoint, Unix milliseconds; 0 if none is known
	RestartMS    int64  // restart cost; 0 means Policy.RestartMS
	MinRunMS     int64  // run time before the attempt can be preempted; 0 means Policy.MinRunMS
	EndQ50       int64  // quantiles of the predicted end, Unix milliseconds; 0 if unknown
	EndQ90       int64
	Index        float64 // same as Job.Index
	Preemptions  int32   // number of earlier preemptions of the job
	NoPreempt    bool
	Ending       bool          // the attempt is being stopped, so its slots will be free soon
	Unbounded    bool          // runs until a user stops it, like a service replica
	Updating     bool          // a replica that serves requests until its successor is ready
	Counts       []int32       // tasks per role; nil if unknown
	Elastic      []ElasticRole // the job's elastic roles, if any
	Reservation  string
	Job          *Job   // the job's request, for placing a larger gang or a replacement replica; nil prevents both
	Claim        *Claim // resources kept for the next attempt while this attempt stops; may be nil
}

// ElasticRole is an elastic role of a running job.
type ElasticRole struct {
	Role     int // index in the job's roles
	Min, Max int32
	Count    int32 // current number of tasks
}

// Queue is a node of the queue tree. See [fairshare.Queue].
type Queue = fairshare.Queue

// QuotaLimit limits one resource of a queue. See [fairshare.QuotaLimit].
type QuotaLimit = fairshare.QuotaLimit

// PastUsage is decayed past usage. See [fairshare.PastUsage].
type PastUsage = fairshare.PastUsage

// Reservation sets nodes aside for a period, as an advance reservation or a maintenance window.
type Reservation struct {
	Name           string
	Maintenance    bool     // no job may run on the nodes
	StartMS, EndMS int64    // Unix milliseconds
	NodeIDs        []string // reserved nodes; if empty, the scheduler selects by Nodes or GPUs, and Where
	Nodes, GPUs    int32
	Where          *NodeExpr
	Queue          string // queue whose jobs may use the nodes without naming the reservation, if any
}

// Role is a group of identical tasks in a job.
type Role struct {
	Name  string
	Count int32 // number of tasks; the maximum for an elastic role
	Min   int32 // minimum tasks of an elastic role; 0 if the role is not elastic
	Task  TaskRequest
}

// TaskRequest is the resource request of one task.
type TaskRequest struct {
	CPU        int64    // millicores
	Memory     int64    // bytes
	Disk       int64    // bytes
	Image      bool     // the task runs in a container
	WholeNode  bool     // the task takes all of a node that has at least the requested resources
	ExactModel bool     // a model name without a size does not match the names with a size
	GPUs       int32    // number of devices
	Share      int32    // thousandths of each device; 0 for whole devices
	GPUMemory  int64    // bytes per device; a minimum size for whole devices; for shares, 0 means proportional to Share
	Model      string   // required device model; empty accepts any model
	Models     []string // acceptable models; overrides Model if not nil
	Profile    string   // MIG profile or ProfileTPU; empty for whole GPUs and fractional shares
	NUMA       bool     // all devices must be on one NUMA node
	Ports      int32
}

// AcceptsModel reports whether the task accepts devices of the given model.
func (t *TaskRequest) AcceptsModel(model string) bool {
	matches := func(name string) bool {
		return name == model || !t.ExactModel && taskconventions.GPUModelMatches(name, model)
	}
	if t.Models != nil {
		return slices.ContainsFunc(t.Models, matches)
	}
	return t.Model == "" || matches(t.Model)
}

// wholeDeviceShare is the share value of a whole device. Shares are in thousandths.
const wholeDeviceShare = 1000

func (j *Job) taskCount() int {
	n := 0
	for _, r := range j.Roles {
		n += int(r.Count)
	}
	return n
}

// sortNodesByID returns the nodes sorted by ID without modifying the input.
func sortNodesByID(nodes []Node) []Node {
	order := func(a, b Node) int { return strings.Compare(a.ID, b.ID) }
	sorted := true
	for i := 1; i < len(nodes) && sorted; i++ { // compare by index, because Node is large
		sorted = nodes[i-1].ID <= nodes[i].ID
	}
	if sorted {
		return nodes
	}
	nodes = slices.Clone(nodes)
	slices.SortStableFunc(nodes, order)
	return nodes
}
