package state

import (
	"cmp"
	"fmt"
	"slices"

	pb "llmos/proto/llmos/v1"
)

const (
	defaultHealthDrainPercent = 20
	maxListedFailingNodes     = 10
)

// HookMemoryMS is how long a job's hook failure counts, even if the drain has ended. A prolog's
// drain is short, and the job would otherwise drain one node after another.
const HookMemoryMS = 3_600_000

// HealthDrainLimit returns how many of a cluster's nodes failed health checks may drain. The limit is
// at least 1 unless the setting is 0%, so that health checks also work in a small cluster.
func HealthDrainLimit(c *pb.SchedulerConfig, nodes int) int {
	percent := int(cmp.Or(c.GetHealthDrainPercent(), defaultHealthDrainPercent))
	if percent < 0 {
		return 0
	}
	return max(nodes*percent/100, 1)
}

// JobDrainLimit returns how many nodes the prolog and epilog failures of one job may drain. The limit
// is at least 1, because a broken node that stays in service would fail every job.
func JobDrainLimit(c *pb.SchedulerConfig, nodes int) int { return max(HealthDrainLimit(c, nodes), 1) }

// HookRelations lists the relations in which a job shares the JobDrainLimit of its owner.
var HookRelations = []Relation{Child, Spare, Service, Evaluation}

// HookRoot returns the job toward whose JobDrainLimit the hook failures of j count.
func HookRoot(job func(id string) *pb.Job, j *pb.Job) *pb.Job {
	for range maxOwnerDepth {
		link := JobOwner(j)
		if !slices.Contains(HookRelations, link.Relation) || job(link.JobID) == nil {
			break
		}
		j = job(link.JobID)
	}
	return j
}

// isHeldByEvidence reports whether j is an unfinished HookRoot that is held after hook failures.
// j may be nil.
func isHeldByEvidence(j *pb.Job) bool {
	return j.GetHookHold() != "" && j.HookEvidence != nil && !IsJobFinished(j.State)
}

// JobsHeldByEvidence returns the sorted IDs of the unfinished jobs that have both Job.hook_hold and
// Job.hook_evidence.
func (t *Txn) JobsHeldByEvidence() []string { return t.hookHolds.ValuesWithPrefix(nil, -1) }

// HookJobKey returns HookFailure.job_key for a HookRoot. The key does not reveal the job's name.
func HookJobKey(root *pb.Job) string {
	return fmt.Sprintf("%d.%d", root.GetSubmitIndex(), root.GetSubmitOrdinal())
}

// FindHookFailure returns the failure of a job on n, or nil. n may be nil.
func FindHookFailure(n *pb.Node, jobKey string) *pb.HookFailure {
	for _, f := range n.GetHookFailures() {
		if f.JobKey == jobKey {
			return f
		}
	}
	return nil
}

// HookStatus summarizes the nodes that report a hook failure. It returns nil if there are none.
func (s *State) HookStatus() *pb.HookStatus {
	status, nodes := &pb.HookStatus{}, 0
	var drained, inService []*pb.FailingNode
	for n := range s.Nodes() {
		if nodes++; n.HookFailure == nil {
			continue
		}
		status.Failing++
		list := &drained
		if n.Drain == nil {
			status.OverLimit++
			list = &inService
		}
		if len(*list) < maxListedFailingNodes {
			*list = append(*list, &pb.FailingNode{Name: n.Name, Failure: n.HookFailure, Drained: n.Drain != nil})
		}
	}
	if status.Failing == 0 {
		return nil
	}
	status.Nodes, status.DrainLimit = append(drained, inService...), int32(HealthDrainLimit(s.SchedulerConfig(), nodes))
	return status
}
