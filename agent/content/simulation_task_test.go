//go:build !race

package content_test

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/agent/exec"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

const (
	lastStep     = 30
	saveInterval = 5 * time.Second
)

// simTask simulates the process of one rank. A task of a job without checkpoints exits at once.
type simTask struct {
	reconcile.ObservedTask
	exit          *pb.TaskReport
	cancelStaging context.CancelFunc
	env           map[string]string
	step          int64
	revision      uint32
}

func (t *simTask) id() string { return t.Assignment.Task.Id }

func (t *simTask) attempt() string {
	return fmt.Sprint(t.Assignment.Task.JobId, "/", t.Assignment.Task.Epoch)
}

func (t *simTask) devices() (ids []string) {
	for _, grant := range t.Assignment.Allocation.Devices {
		ids = append(ids, grant.DeviceId)
	}
	return ids
}

func (t *simTask) setPhase(phase reconcile.Phase) {
	t.Phase, t.Unreported, t.Acknowledged = phase, true, false
}

func (t *simTask) endWithReport(exit *pb.TaskReport) {
	exit.TaskId, exit.Epoch, t.exit = t.id(), t.Assignment.Task.Epoch, exit
	t.setPhase(reconcile.Ended)
	if t.cancelStaging != nil {
		t.cancelStaging()
		runUntilBlocked()
	}
}

func (t *simTask) statusReport() *pb.TaskReport {
	r := &pb.TaskReport{TaskId: t.id(), Epoch: t.Assignment.Task.Epoch, State: pb.TaskState_TASK_STATE_RUNNING}
	switch {
	case t.exit != nil:
		return t.exit
	case t.Assignment.Hold && !t.Released:
		r.State, r.Ready = pb.TaskState_TASK_STATE_ASSIGNED, t.Phase == reconcile.Ready
	}
	return r
}

func (n *simNode) taskDir(t *simTask) string { return filepath.Join(n.dir, "tasks", t.id()) }

func (n *simNode) addTask(a *pb.Assignment) *simTask {
	t := &simTask{ObservedTask: reconcile.ObservedTask{Assignment: a, Phase: reconcile.Starting}}
	n.tasks[t.id()] = t
	return t
}

// stageTask stages the task's checkpoint in the background, as the agent's task runner does.
func (n *simNode) stageTask(t *simTask) {
	n.w.FailOnError(errors.Join(os.RemoveAll(n.taskDir(t)), os.MkdirAll(n.taskDir(t), 0o755)))
	ctx, cancel := context.WithCancel(n.ctx)
	t.cancelStaging = cancel
	go func(restorer *restore.Restorer) {
		var spec exec.Spec
		err := restorer.StageTaskContent(ctx, t.Assignment, &spec)
		if t.cancelStaging = nil; ctx.Err() != nil {
			return
		}
		defer cancel()
		if noCopy, ok := errors.AsType[*content.NoIntactCopyError](err); ok {
			t.endWithReport(&pb.TaskReport{State: pb.TaskState_TASK_STATE_STOPPED, ResumeFailed: true, BadCopyNodeIds: append(noCopy.SourceIDs, n.id)})
		} else if err != nil {
			t.endWithReport(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: exec.ExitCannotStart, Blameless: true, Reason: "staging failed"})
		} else {
			t.env = map[string]string{}
			for _, variable := range spec.Env {
				name, value, _ := strings.Cut(variable, "=")
				t.env[name] = value
			}
		}
	}(n.restorer)
	runUntilBlocked()
}

func (n *simNode) startProgram(t *simTask) {
	t.step = n.w.oracle.checkTaskMayStart(n, t)
	t.setPhase(reconcile.Running)
	if n.w.saves[t.attempt()] == nil {
		n.w.saves[t.attempt()] = make([]int, t.Assignment.GetRole().GetCount())
	}
}

func (n *simNode) runTasks() {
	for _, t := range n.sortedTasks() {
		switch {
		case n.simAgent == nil: // a save waits in the task's directory until the agent is back
		case t.Phase == reconcile.Starting && t.env != nil && t.Assignment.Hold:
			t.setPhase(reconcile.Ready)
		case t.Phase == reconcile.Starting && t.env != nil:
			n.startProgram(t)
		case t.Phase != reconcile.Running:
		case t.Assignment.Checkpoint == nil || t.step >= lastStep:
			t.endWithReport(&pb.TaskReport{State: pb.TaskState_TASK_STATE_SUCCEEDED})
		case n.w.HappensAboutEvery(saveInterval):
			n.saveNextStep(t)
		}
	}
}

// saveNextStep saves the next step unless the rank is ahead of another rank. Every seventh step is
// saved twice.
func (n *simNode) saveNextStep(t *simTask) {
	saves, rank := n.w.saves[t.attempt()], t.Assignment.Task.Rank
	if saves[rank] > slices.Min(saves) {
		return
	}
	if t.step%7 == 3 && t.revision == 0 && saves[rank] > 0 {
		t.revision++
	} else {
		t.step, t.revision = t.step+1, 0
	}
	saves[rank]++
	spec := t.Assignment.Checkpoint
	if rank > 0 && spec.Ranks == pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST {
		return
	}
	key := checkpoint.Key{Job: t.Assignment.Task.JobId, Epoch: t.Assignment.Task.Epoch, Step: t.step, Revision: t.revision, Rank: rank}
	root := n.writeSourceDir(n.w.checkpointData(key))
	defer root.Close()
	source := checkpoint.Source{Root: root, Path: sourceName, Owner: -1, TaskExited: true, WorldSize: int32(len(saves)),
		Proof: hex.EncodeToString(t.Assignment.CheckpointProof)}
	_, err := n.manager.AddFinishedSave(n.ctx, source, key, spec.MemoryEveryMs > 0)
	n.w.FailOnError(err)
	n.w.oracle.saves[key.Job] = append(n.w.oracle.saves[key.Job], key)
	n.w.Logf("save %s, attempt %d, on %s", key, key.Epoch, n.id)
}

// checkpointData returns the content of a save. With half of the seeds, a repeated step has the same
// content in every attempt.
func (w *simulation) checkpointData(key checkpoint.Key) string {
	return fmt.Sprintf("%s, attempt %d", key, key.Epoch*uint64(w.Seed%2))
}

const sourceName = "data"

// writeSourceDir returns a directory that contains the file sourceName with the given data.
func (n *simNode) writeSourceDir(data string) *os.Root {
	root, err := os.OpenRoot(n.dir)
	n.w.FailOnError(err)
	n.w.FailOnError(errors.Join(root.RemoveAll(sourceName), root.WriteFile(sourceName, []byte(data), 0o644)))
	return root
}
