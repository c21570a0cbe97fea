package simagent

import (
	"crypto/sha256"
	"fmt"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// KeptSaves is the number of saves that a task keeps in its checkpoint directory.
const KeptSaves = 3

// Digest returns a manifest digest that is unique to its arguments.
func Digest(parts ...any) []byte {
	sum := sha256.Sum256(fmt.Appendln(nil, parts...))
	return sum[:]
}

// applyHoldings fetches each listed copy that is not held and that the host has not fetched yet.
// A fetch takes no time. The host needs no record of held copies, because it stores no files.
func (h *Host) applyHoldings(holdings *pb.Holdings) {
	fetchedBefore := h.fetched
	if !holdings.Partial { // a complete list cancels the orders that it omits
		h.fetched = map[stored.Key]bool{}
	}
	for _, content := range holdings.Removed {
		delete(h.fetched, stored.KeyFromWire(content))
	}
	var copies []*pb.CheckpointReport
	for _, holding := range holdings.Holdings {
		key := stored.KeyFromWire(holding.Checkpoint)
		if holding.Held {
			delete(h.fetched, key)
			continue
		}
		isNew := !fetchedBefore[key]
		h.fetched[key] = true
		if isNew {
			h.counts.Fetched++
			copies = append(copies, copyReport(holding))
		}
	}
	h.queueReports(&pb.Reports{Checkpoints: copies})
}

// copyReport returns the report of a fetched copy, without the fields that only servers set.
func copyReport(holding *pb.Holding) *pb.CheckpointReport {
	content := holding.Checkpoint
	content.NodeIds = nil
	content.MemoryNodeIds = nil
	content.Proof = nil
	if content.Tree != nil {
		content.Tree.Members = nil
	}
	return &pb.CheckpointReport{Checkpoint: content, InMemory: holding.Tier == pb.Tier_TIER_MEMORY}
}

// Save makes each of the job's running tasks on this host store its shard of a step.
func (h *Host) Save(jobID string, step int64, now time.Time) {
	var shards []*pb.CheckpointReport
	for _, t := range h.runningTasks(jobID) {
		shards = append(shards, &pb.CheckpointReport{Checkpoint: t.saveShard(step, now)})
	}
	h.queueReports(&pb.Reports{Checkpoints: shards})
}

func (t *task) saveShard(step int64, now time.Time) *pb.Checkpoint {
	save := &pb.TreeSave{Series: 1, Step: step, BeganMs: now.UnixMilli(), SavedMs: now.UnixMilli()}
	if t.saves > 0 {
		save.GapMs = now.Sub(t.savedAt).Milliseconds()
	}
	t.saves++
	t.savedAt = now
	older := t.keptSteps[:min(KeptSaves-1, len(t.keptSteps))]
	t.keptSteps = append([]int64{step}, older...)

	name := fmt.Sprint("step-", step)
	return &pb.Checkpoint{
		JobId:          t.record.JobId,
		Epoch:          t.record.Epoch,
		Rank:           t.record.Rank,
		Step:           step,
		Revision:       t.saves,
		Name:           name,
		ManifestSha256: Digest(t.record.Id, step),
		SizeBytes:      1 << 30,
		Files:          3,
		SavedMs:        now.UnixMilli(),
		WorldSize:      t.worldSize,
		Tree: &pb.CheckpointTree{
			EntryPath:    name,
			State:        pb.TreeState_TREE_STATE_FINISHED,
			Saves:        []*pb.TreeSave{save},
			KeptSteps:    t.keptSteps,
			First:        t.saves == 1,
			Explicit:     true,
			OtherContent: &pb.CheckpointContent{ManifestSha256: Digest(t.record.Id, name), SizeBytes: 1 << 30, Files: 1},
		},
	}
}

// outputReports returns one report for each of the task's outputs.
func (t *task) outputReports() []*pb.CheckpointReport {
	var reports []*pb.CheckpointReport
	for _, output := range t.outputs {
		content := &pb.Checkpoint{
			Artifact:       output.Artifact,
			JobId:          t.record.JobId,
			Epoch:          t.record.Epoch,
			Rank:           t.record.Rank,
			Name:           "out",
			ManifestSha256: Digest(t.record.Id, output.Artifact),
			SizeBytes:      1 << 20,
			Files:          1,
		}
		reports = append(reports, &pb.CheckpointReport{Checkpoint: content, Tag: output.Tag})
	}
	return reports
}

// CheckSaves checks a job's checkpoints after a Save of step by all ranks. Each shard of the step must
// have a second copy, and the servers must have pruned the saves that the tasks no longer keep.
func CheckSaves(list *pb.ListCheckpointsResponse, step int64, ranks int) error {
	if len(list.Checkpoints) > KeptSaves {
		return fmt.Errorf("the job has %d checkpoints, want at most %d", len(list.Checkpoints), KeptSaves)
	}
	copied := 0
	for _, view := range list.Checkpoints {
		for _, shard := range view.Ranks {
			if view.Step == step && len(shard.NodeIds) >= 2 {
				copied++
			}
		}
	}
	if copied != ranks {
		return fmt.Errorf("step %d has %d shards with a second copy, want %d", step, copied, ranks)
	}
	return nil
}
