package state

import (
	"slices"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

func checkCheckpoints(c *invariantChecker) {
	for k := range c.s.Checkpoints() {
		j := c.s.Job(k.JobId)
		adopted := compat.ClusterGeneration(c.s.Cluster()).IsEarlierEpoch(k.Epoch)
		if j == nil || k.Epoch > j.Epoch && !adopted || k.Epoch == 0 && j.Spec.GetResume() == nil {
			c.fail("a checkpoint refers to attempt %d of job %q, but the job's latest attempt is %d", k.Epoch, k.JobId, j.GetEpoch())
			continue
		}
		if k.Step < 0 || k.Rank < 0 || k.Rank >= k.WorldSize || k.SizeBytes < 0 || len(k.ManifestSha256) == 0 || k.RegisteredMs > c.s.timeMS {
			c.fail("checkpoint %d.%d (rank %d of %d) of job %s has an invalid step, rank, digest, size (%d bytes) or registration time (%d)", k.Epoch, k.Step, k.Rank, k.WorldSize,
				k.JobId, k.SizeBytes, k.RegisteredMs)
		}
		if _, known := slices.BinarySearch(j.SavingRanks, k.Rank); !known && k.Tree == nil {
			c.fail("rank %d of job %s saved step %d but is not listed as a saving rank", k.Rank, k.JobId, k.Step)
		}
		if len(k.NodeIds) == 0 || !slices.IsSorted(k.NodeIds) || len(slices.Compact(slices.Clone(k.NodeIds))) != len(k.NodeIds) ||
			slices.ContainsFunc(k.MemoryNodeIds, func(id string) bool { return !slices.Contains(k.NodeIds, id) }) {
			c.fail("checkpoint %d.%d of rank %d of job %s has an invalid node list: %v", k.Epoch, k.Step, k.Rank, k.JobId, k.NodeIds)
		}
		for _, id := range k.NodeIds {
			if c.s.Node(id) == nil {
				c.fail("checkpoint %d.%d of job %s is on node %q, which does not exist", k.Epoch, k.Step, k.JobId, id)
			}
		}
	}
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		checkSavedStep(c, j)
	}
}

// checkSavedStep checks the saved-step fields of a job against the job's checkpoint records.
func checkSavedStep(c *invariantChecker, j *pb.Job) {
	if !slices.IsSorted(j.SavingRanks) {
		c.fail("the saving ranks %v of job %s are not sorted", j.SavingRanks, j.Id)
	}
	steps := c.s.SavedSteps(j.Id)
	wantMS, wantStep := int64(0), int64(0)
	if good := NewestUsableStep(steps); good != nil {
		wantMS, wantStep = good.RegisteredMS(), good.Step
	}
	if j.SavedMs != wantMS || j.SavedStep != wantStep {
		c.fail("job %s records step %d saved at %d, but its newest usable step is %d, saved at %d", j.Id, j.SavedStep, j.SavedMs, wantStep, wantMS)
	}
	for _, s := range steps {
		for _, k := range s.Ranks {
			if (k.Fault == "") != (s.FailureReason() == "") && k.Tree == nil || k.WorldSize != s.Ranks[0].WorldSize {
				c.fail("the shards of checkpoint %d.%d of job %s are inconsistent", s.Epoch, s.Step, j.Id)
			}
		}
	}
	if a := c.s.Attempt(j.Id, j.Epoch); a.GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE && a.Resume != nil && a.Resume.Epoch >= a.Epoch {
		c.fail("attempt %d of job %s resumes from attempt %d, which is not an earlier attempt", a.Epoch, j.Id, a.Resume.Epoch)
	}
}
