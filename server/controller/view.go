package controller

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/hang"
	"llmos/server/scheduler"
	"llmos/server/scheduler/elastic"
)

// schedulerView caches the conversion of state records to scheduler values. Records are immutable,
// so an unchanged pointer means that the cached value is still valid. syncFromState updates the
// view incrementally.
type schedulerView struct {
	nodes        []scheduler.Node // sorted by ID; replaced rather than modified, see nodeSnapshot
	stale        bool             // nodes must be rebuilt from sortedNodes
	liveSessions map[string]bool  // IDs of the nodes with a live session
	nodeByID     map[string]*nodeEntry
	sortedNodes  []*nodeEntry // sorted by node ID, like the state's tables
	// outdatedAgents has the IDs of the connected nodes whose agents are older than the state version.
	outdatedAgents map[string]bool
	// jobs holds the unfinished jobs that are not in the backlog, by ID. The job lists below
	// contain only these jobs.
	jobs map[string]*jobEntry
	// backlog holds most pending jobs. The value of each bucket is the entry for the job that
	// created the bucket.
	backlog             backlog[*jobEntry]
	pending             []*jobEntry  // pending jobs in submission order
	pendingWithAffinity []*jobEntry  // pending jobs that must be placed near another job
	version             uint64       // counter for Node.Version; incremented on every node update
	running             []*jobEntry  // jobs with a live or ending attempt, in submission order
	unfinished          []*jobEntry  // unfinished jobs in submission order
	withTimers          []*jobEntry  // jobs for which hasTimers is true
	elastic             []*jobEntry  // subset of running whose size can change
	alerted             []*jobEntry  // jobs for which hasAlert was true since the last scan of the timers
	drainedNodes        []*nodeEntry // subset of sortedNodes that has a drain or a departure
	syncedState         *state.State // state at the last sync; nil before the first sync
}

type nodeEntry struct {
	id      string
	node    *pb.Node
	account *pb.NodeAccount
	value   scheduler.Node
	// peerJobs lists the placed jobs that can have peers and have a task on the node. It can also list jobs
	// that have left the node.
	peerJobs []string
}

type jobEntry struct {
	job      *pb.Job
	attempt  *pb.Attempt // newest attempt; nil while the job is pending
	value    scheduler.Job
	running  *scheduler.RunningAttempt // cached conversion of the attempt; nil if it must be rebuilt
	estimate runtimeEstimate
	hang     hang.Detector // detects hangs and stragglers
	progress stepProgress  // training steps reported by the tasks
	unready  *pb.Progress  // latest report of a replica's rank 0, if it has a probe result; else nil
	pulls    imagePulls
	usage    *usageTracker             // measured resource usage; nil until the first sample
	profile  elastic.ThroughputProfile // throughput by size, for an elastic job
	nextRun  nextCronRun               // next due time, for a cron job
	rescued  bool                      // the elastic job got its current size because it was starving

	warnedAtMS int64 // time of the latest time limit warning that became due; 0 if none has
}

// hasAlert reports whether the job's samples call for an event or an eviction.
func (e *jobEntry) hasAlert() bool {
	return e.hang.HasFindings(e.job.Epoch) || e.usage != nil && e.usage.evictReason != "" && e.usage.epoch == e.job.Epoch
}

// isRunning reports whether the job has a live or ending attempt.
func (e *jobEntry) isRunning() bool {
	return e.attempt != nil && e.attempt.State != pb.AttemptState_ATTEMPT_STATE_ENDED
}

// stateChanges summarizes the changes that syncFromState found.
type stateChanges struct {
	dirtyNodes         []string     // IDs of nodes whose record, account or assignments may have changed
	changedNodeRecords []string     // IDs of nodes whose record was added, changed or deleted
	jobsChanged        bool         // an unfinished job was added, changed or removed
	finishedJobs       []string     // sorted IDs of newly finished jobs
	newJobs            []jobArrival // new jobs in submission order
	services           []string     // IDs of services that changed or whose replicas changed; may repeat
	movedPeers         []string     // IDs of main jobs whose hosts or whose peers' hosts changed; may repeat
	hasChangedTotals   bool         // only the totals of a large gang have changed; see hasOnlyNewTotals
	needsPass          bool         // the changes require a scheduling pass; see pass_triggers.go
}

// jobArrival is a new job with its own entry, or with the shared entry of its backlog bucket.
type jobArrival struct {
	job   *pb.Job
	entry *jobEntry
}

func newSchedulerView() *schedulerView {
	return &schedulerView{nodeByID: map[string]*nodeEntry{}, jobs: map[string]*jobEntry{}, liveSessions: map[string]bool{},
		outdatedAgents: map[string]bool{}}
}

// setNodeConnected records whether a node has a live session. A node without a session cannot
// receive assignments, so the scheduler treats the node as unreachable. After a leader change, each
// node becomes schedulable when it reconnects.
func (s *schedulerView) setNodeConnected(id string, live bool) {
	if s.liveSessions[id] == live {
		return
	}
	if live {
		s.liveSessions[id] = true
	} else {
		delete(s.liveSessions, id)
	}
	if e := s.nodeByID[id]; e != nil {
		s.refreshNodeStatus(e)
		s.stale = true
	}
}

func (s *schedulerView) refreshNodeStatus(e *nodeEntry) {
	s.version++
	e.value.Version = s.version
	e.value.Outdated = e.value.Unfit && s.outdatedAgents[e.node.Id]
	e.value.Status = toSchedulerNodeStatus(e.node.State)
	if e.value.Status == scheduler.NodeReady && !s.liveSessions[e.node.Id] {
		e.value.Status = scheduler.NodeUnreachable
	}
}

// nodeSnapshot returns the nodes sorted by ID. The returned slice is never modified afterwards.
func (s *schedulerView) nodeSnapshot() []scheduler.Node {
	if s.stale {
		s.stale = false
		s.nodes = make([]scheduler.Node, 0, len(s.sortedNodes))
		for _, e := range s.sortedNodes {
			s.nodes = append(s.nodes, e.value)
		}
	}
	return s.nodes
}
