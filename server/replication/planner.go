// Package replication decides which nodes store each checkpoint and artifact version, and which
// checkpoints are deleted. DESIGN.md explains the rules.
//
// A Planner plans each job and each artifact version separately, and replans only those that a change
// affects. Its result depends on the replicated state, the connected nodes, and soft state that a new
// leader can do without.
//
// The package does no I/O, starts no goroutines and reads no clock. No type is safe for concurrent use.
package replication

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

const (
	// maxWorkPerPlan limits one call of Plan, in checkpoint parts and artifact versions. A job is never
	// split, so a call can exceed the limit by one job.
	maxWorkPerPlan = 4096
	// replanDelayPerPart is the time between two plans of a job, for each part that the job has. A plan
	// reads all parts, so the delay limits the CPU time that a save of a large gang uses.
	replanDelayPerPart = 100 * time.Microsecond
	// maxReplanDelay limits that time, so that the prunes keep up with a job that saves every few seconds.
	maxReplanDelay = time.Second
)

// Time is the current time on the leader's monotonic clock and on the cluster's clock.
type Time struct {
	Elapsed time.Duration
	UnixMS  int64
}

// Planner maintains the plan for all stored content. Use NewPlanner to create a Planner.
type Planner struct {
	st      *state.State
	content *state.ContentIndex
	nodes   nodeTable
	stalls  replicaStalls
	moves   map[stored.Key]string // see SetMoves
	// A record of each artifact, by name. Only its owner and its queue are kept current.
	artifacts map[string]*pb.Artifact

	jobs     map[string]*jobPlan         // by job ID; has every job with checkpoints
	versions map[stored.Key]*versionPlan // has only the versions that need more than their holders

	staleJobs     queue[string]
	staleVersions queue[stored.Key]
	// The plans that have read the whole list of nodes, and so depend on every node.
	openJobs     map[string]bool
	openVersions map[stored.Key]bool
	openAreStale bool

	prunable  map[string]bool // IDs of the jobs whose plans delete steps
	nextDueMS int64           // no job's plan expires before this time; 0 if none expires
	changed   queue[string]   // see TakeChangedNode

	sitePartLosses uint64 // see SitePartLosses
}

// NewPlanner returns a planner for st, which awaits all nodes and has all content waiting for Plan.
func NewPlanner(st *state.State, now time.Duration) *Planner {
	p := &Planner{
		st:           st,
		content:      state.NewContentIndex(st),
		nodes:        newNodeTable(),
		artifacts:    make(map[string]*pb.Artifact, st.ArtifactCount()),
		jobs:         map[string]*jobPlan{},
		versions:     map[stored.Key]*versionPlan{},
		openJobs:     map[string]bool{},
		openVersions: map[stored.Key]bool{},
		prunable:     map[string]bool{},
	}
	for record := range st.Nodes() {
		p.nodes.setRecord(record.Id, record, st)
		p.nodes.await(record.Id, now)
	}
	for a := range st.Artifacts() {
		p.artifacts[a.Name] = a
	}
	p.invalidateAll()
	return p
}

// Content returns the index of the planner's state.
func (p *Planner) Content() *state.ContentIndex { return p.content }

// HasWork reports whether Plan, TakeChangedNode or TakeChangedDeparture has something to do now or
// after a job's delay.
func (p *Planner) HasWork() bool {
	hasStalePlans := p.staleJobs.len()+p.staleVersions.len() > 0 || p.openAreStale
	return hasStalePlans || p.changed.len() > 0 || p.nodes.changedDepartures.len() > 0
}

// NextDeadline returns the time at which a plan expires, a copy may stall or the wait for a node ends. It
// returns 0 if there is no such time.
func (p *Planner) NextDeadline(now Time) time.Duration {
	at := earlier(p.stalls.nextCheck, p.nodes.nextWaitEnd())
	if p.nextDueMS == 0 {
		return at
	}
	due := now.Elapsed + time.Duration(p.nextDueMS-now.UnixMS)*time.Millisecond
	return earlier(at, max(due, 1))
}

// earlier returns the earlier of two times, where 0 means never.
func earlier[T time.Duration | int64](a, b T) T {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// Plan replans the content that has changed, checkpoints first. It returns false if it has reached its
// limit of work, and the caller should call it again soon.
func (p *Planner) Plan(now Time) (done bool) {
	p.invalidateExpired(now)
	work := 0
	for range p.staleJobs.len() {
		if work >= maxWorkPerPlan {
			return false
		}
		id := p.staleJobs.pop()
		if old := p.jobs[id]; old != nil && now.Elapsed < old.notBefore {
			p.staleJobs.push(id)
			continue
		}
		plan := p.planJob(id, now)
		p.setJobPlan(id, plan, now)
		work += 1 + plan.partCount()
	}
	for ; p.staleVersions.len() > 0; work++ {
		if work >= maxWorkPerPlan {
			return false
		}
		key := p.staleVersions.pop()
		p.setVersionPlan(key, p.planVersion(key, now), now)
	}
	return true
}

// TakeChangedNode returns a connected node whose holdings may have changed since the node was last
// returned. ok is false if there is none.
func (p *Planner) TakeChangedNode() (id string, ok bool) {
	if p.changed.len() == 0 {
		return "", false
	}
	return p.changed.pop(), true
}

// MarkChanged makes TakeChangedNode return a node, if the node is connected.
func (p *Planner) MarkChanged(nodeID string) {
	if p.nodes.get(nodeID).isConnected() {
		p.changed.push(nodeID)
	}
}

// TakeChangedDeparture returns a connected, departing node whose removal loss may have changed since the
// node was last returned. ok is false if there is none.
func (p *Planner) TakeChangedDeparture() (id string, ok bool) {
	if p.nodes.changedDepartures.len() == 0 {
		return "", false
	}
	return p.nodes.changedDepartures.pop(), true
}

// HasNodeInService reports whether any node is ready and not drained.
func (p *Planner) HasNodeInService() bool { return p.nodes.inService > 0 }

// Prunes returns commands that delete surplus steps, for jobs with up to about maxParts parts in total. It
// starts after the job with the given ID, so that the jobs can take turns. It skips the jobs that have changed
// since their last plan.
func (p *Planner) Prunes(after string, maxParts int) (prunes []*pb.PruneCheckpoints) {
	ids := slices.Sorted(maps.Keys(p.prunable))
	first, found := slices.BinarySearch(ids, after)
	if found {
		first++
	}
	for _, id := range slices.Concat(ids[first:], ids[:first]) {
		if maxParts <= 0 {
			break
		}
		if !p.staleJobs.has(id) {
			prunes = append(prunes, &pb.PruneCheckpoints{JobId: id, Steps: p.jobs[id].prune})
			maxParts -= p.jobs[id].parts
		}
	}
	return prunes
}

// RecordTransfers records the progress of a node's downloads, from two consecutive reports.
func (p *Planner) RecordTransfers(nodeID string, previous, current []*pb.Transfer, now time.Duration) {
	p.stalls.recordTransfers(nodeID, previous, current, now)
}

// A fetch tells a node to get another copy of some content.
type fetch struct {
	node string
	ref  stored.Ref
}

// replaceFetches replaces the fetches of one plan. A fetch that stays keeps its progress.
func (p *Planner) replaceFetches(old, next []fetch, now Time) {
	if slices.Equal(old, next) {
		return
	}
	stays := make(map[fetch]bool, len(next))
	for _, f := range next {
		stays[f] = false
	}
	for _, f := range old {
		if _, isNext := stays[f]; isNext {
			stays[f] = true
			continue
		}
		p.nodes.removeFetch(f)
		p.stalls.untrack(f)
		p.markCopy(f.ref.Key, f.node)
	}
	for _, f := range next {
		if !stays[f] {
			p.nodes.addFetch(f)
			p.stalls.track(f, now.Elapsed)
			p.markCopy(f.ref.Key, f.node)
		}
	}
}

// compareKeys orders artifact versions before checkpoint parts, and each kind as the state does.
func compareKeys(a, b stored.Key) int {
	if a.IsPart() != b.IsPart() {
		return cmp.Compare(b.Artifact, a.Artifact)
	}
	return cmp.Or(
		cmp.Compare(a.Artifact, b.Artifact),
		cmp.Compare(a.Version, b.Version),
		cmp.Compare(a.JobID, b.JobID),
		cmp.Compare(a.Epoch, b.Epoch),
		cmp.Compare(a.Step, b.Step),
		cmp.Compare(a.Revision, b.Revision),
		cmp.Compare(a.Rank, b.Rank),
	)
}

// setMember adds key to a set or removes it.
func setMember[K comparable](set map[K]bool, key K, isMember bool) {
	if isMember {
		set[key] = true
	} else {
		delete(set, key)
	}
}
