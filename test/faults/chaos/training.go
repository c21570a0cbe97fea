package main

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

const trainingName = "training"

// trainingSpec returns a gang with all fault tolerance features enabled.
func (w *workload) trainingSpec() *pb.JobSpec {
	return &pb.JobSpec{GenerateName: trainingName, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 70, Retries: 1000, RepairMs: repairMS,
		LostAfterMs: lostAfterMS, HungAfterMs: 10_000, Lease: pb.LeaseMode_LEASE_MODE_ACT, OnFailure: pb.OnFailure_ON_FAILURE_REPLACE, Spares: 1,
		Checkpoint: &pb.CheckpointSpec{Keep: 2, MemoryEveryMs: 1000, Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_EACH}, CheckpointEveryMs: 3000,
		Roles: []*pb.RoleSpec{{Name: "worker", Count: maxGangSize, Command: []string{w.self, "train", w.dir}, GraceMs: 1000,
			Resources: &pb.Resources{CpuMilli: 50, MemoryBytes: 2 * taskMemory, Gpus: 1}}}}
}

// runTrainingClient submits training jobs, one at a time, until ctx is done.
func (w *workload) runTrainingClient(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		job := w.submit(ctx, fmt.Sprintf("chaos-%d-training-%d", w.seed, n), w.trainingSpec(), "")
		for ctxtime.Sleep(ctx, maxThinkTime) == nil && job != "" {
			if ended := w.pollTraining(ctx, job); ended {
				break
			}
		}
	}
}

// replicatedStep is a step of a job's current attempt that was seen on two disks.
type replicatedStep struct {
	job     string
	epoch   uint64
	step    int64
	digests []string
}

// pollTraining records the newest replicated step of a job, and reports whether the job has ended.
func (w *workload) pollTraining(ctx context.Context, job string) (ended bool) {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	list, _ := w.client.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: job}) // empty during an outage
	view, err := w.client.GetJob(ctx, &pb.GetJobRequest{JobId: job})
	if err != nil {
		return false
	}
	for _, c := range list.GetCheckpoints() {
		seen := replicatedStep{job: job, epoch: c.Epoch, step: c.Step}
		for _, shard := range c.Ranks {
			if len(shard.NodeIds)-len(shard.MemoryNodeIds) >= 2 {
				seen.digests = append(seen.digests, hex.EncodeToString(shard.ManifestSha256))
			}
		}
		// A step of an earlier attempt may have been replicated after the next attempt began.
		if c.Epoch == view.Job.Epoch && len(seen.digests) == maxGangSize {
			w.mu.Lock()
			if n := len(w.replicated); n == 0 || !slices.Equal(w.replicated[n-1].digests, seen.digests) {
				w.replicated = append(w.replicated, seen)
			}
			w.mu.Unlock()
			break
		}
	}
	return view.Job.FinishedMs != 0
}

// checkResumedSteps verifies that no rank resumed from a step older than a step that an earlier
// attempt had replicated. A step with a damaged copy does not count as replicated.
func checkResumedSteps(replicated []replicatedStep, lines []journalEntry, damaged map[string]bool) (out []string) {
	for _, l := range lines {
		if l.kind != "resumed" {
			continue
		}
		epoch, _ := strconv.ParseUint(l.epoch, 10, 64) // the rank wrote both numbers
		step, _ := strconv.ParseInt(l.extra, 10, 64)
		for _, r := range slices.Backward(replicated) {
			if r.job == l.job && r.epoch < epoch && r.step > step && !slices.ContainsFunc(r.digests, func(d string) bool { return damaged[d] }) {
				out = append(out, fmt.Sprintf("task %s resumed from step %d, want at least step %d, which attempt %d had replicated", l.attempt(), step, r.step, r.epoch))
				break
			}
		}
	}
	return out
}

// checkTrainingJobs verifies that every training job reached its last step, that its ranks stayed
// at the same step, and that each rank resumed from its own checkpoint.
func checkTrainingJobs(jobs map[string]*pb.JobView, lines []journalEntry, r *report) (out []string) {
	for id, view := range jobs {
		switch {
		case strings.HasPrefix(view.Job.Reason, "the spare replaced a rank"):
			r.Spares++
		case view.Job.Spec.GetGenerateName() != trainingName:
		case view.Job.State == pb.JobState_JOB_STATE_SUCCEEDED:
			r.Trainings++
		default:
			out = append(out, fmt.Sprintf("training job %s is %v (%s), want it to reach its last step", id, view.Job.State, view.Job.Reason))
		}
	}
	for _, l := range lines {
		switch l.kind {
		case "resumed":
			if l.extra != "0" {
				r.Resumed++
			}
		case "kept":
			r.Kept++
		case "wrong":
			out = append(out, l.attempt()+" "+l.extra)
		}
	}
	return out
}
