package jobtest

import (
	"context"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"llmos/agent/exec"
	"llmos/agent/logstore"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/jobhistory"
)

// This file runs the tasks of a historyCluster. It calls the agent's code in the order of the task runner.

const historyShardBytes = 4 << 10

var (
	exitSucceeded  = exec.Exit{State: exec.Succeeded}
	exitCrashed    = exec.Exit{State: exec.Failed, Code: 1}
	exitStopped    = exec.Exit{State: exec.Stopped}
	exitTerminated = exec.Exit{State: exec.Stopped, Code: 128 + int(syscall.SIGTERM)}
	exitLost       = exec.Exit{State: exec.Lost}
)

func (c *historyCluster) workdirOf(rank int) string { return filepath.Dir(c.tasks[rank].files.dir) }

func (c *historyCluster) Do(rank int, op jobhistory.Op) {
	c.perform(rank, op)
	if task := c.tasks[c.rand.IntN(len(c.tasks))]; task.saver != nil && c.rand.IntN(4) == 0 {
		task.scanCheckpointDir(false)
		c.exchangeHoldings()
	}
}

func (c *historyCluster) perform(rank int, op jobhistory.Op) {
	c.clock.now = c.clock.now.Add(fileOpDuration)
	dir := &clockedDir{t: c.t, clock: c.clock, dir: c.workdirOf(rank) + "/", open: map[string]*os.File{}, followsLinks: true}
	switch op.Kind {
	case jobhistory.Write:
		dir.writeWholeFile(op.Path, string(jobhistory.Content(op.Path, op.Label, historyShardBytes)))
	case jobhistory.Rename:
		dir.rename(op.Path, op.To)
		dir.setModTime(path.Dir(op.Path))
	case jobhistory.Remove:
		dir.remove(op.Path)
	case jobhistory.Chmod:
		failOnError(c.t, op.Apply(dir.dir, 0))
		failOnError(c.t, filepath.WalkDir(filepath.Join(dir.dir, op.Path), func(name string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				c.clock.recordRenameTime(name) // a change of mode also sets the change time
			}
			return err
		}))
	}
}

func (c *historyCluster) View(rank int) jobhistory.View {
	view, err := jobhistory.ReadView(c.workdirOf(rank))
	failOnError(c.t, err)
	if resume := c.tasks[rank].getenv("LLMOS_RESUME"); resume != "" {
		view.Resume = filepath.Base(resume)
	}
	return view
}

func (c *historyCluster) scanAll() {
	for _, rank := range c.rand.Perm(len(c.tasks)) {
		if task := c.tasks[rank]; task.saver != nil {
			task.scanCheckpointDir(false)
		}
	}
	c.exchangeHoldings()
}

func (c *historyCluster) Delay(d time.Duration) {
	for range 3 {
		c.clock.now = c.clock.now.Add(d / 3)
		c.scanAll()
	}
}

func (c *historyCluster) Eventually(check func() error) error {
	c.Delay(9 * time.Second)
	c.Delay(time.Minute)
	return check()
}

func (c *historyCluster) CrashAgent(rank int) {
	c.restartAgentOf(rank, func() {})
	c.tasks[rank].startSaver(c.t)
}

// restartAgentOf replaces the agent of a rank, and calls whileDown in between.
func (c *historyCluster) restartAgentOf(rank int, whileDown func()) {
	task := c.tasks[rank]
	task.saver.Close()
	task.restored.Close()
	stopped, cancel := context.WithCancel(c.t.Context())
	cancel()
	task.manager.Run(stopped)
	whileDown()
	task.treeNode = c.startNode(c.placed[rank])
	task.restored = task.restorer.ServeMount(task.assignment)
	task.saver = nil
}

func (c *historyCluster) CrashServers(rank int) jobhistory.View {
	c.CrashAgent(rank)
	node := c.tasks[rank].treeNode
	node.setReadTimeout(20 * time.Millisecond) // the outage is longer than this timeout
	c.unanswered.Store(2)
	view := c.View(rank)
	c.unanswered.Store(0)
	node.setReadTimeout(time.Minute)
	c.startPlanner()
	return view
}

// endTask ends the process of a rank, and lets its agent store the task's files and retire the task.
func (c *historyCluster) endTask(rank int, exit exec.Exit) {
	task := c.tasks[rank]
	site, id := task.manager.Site(), task.assignment.Task.Id
	c.clock.now = c.clock.now.Add(fileOpDuration)
	exit.StartedMS = c.clock.started.UnixMilli()
	exit.EndedMS = c.clock.now.UnixMilli()
	if task.saver != nil {
		failOnError(c.t, exec.WriteExit(site.TaskDir(id), exit))
		task.scanCheckpointDir(true)
		task.saver.LeaveSharedDir(time.Now())
		task.saver.Close()
	}
	report := &pb.TaskReport{TaskId: id, Epoch: task.assignment.Task.Epoch, StartedMs: exit.StartedMS, ExitCode: int32(exit.Code)}
	report.SavesStored = task.saver.HasStoredAllSaves()
	if c.rand.IntN(2) == 0 {
		c.exchangeHoldings()
	}
	if task.assignment.JobSubmittedMs != 0 {
		report.FilesNotice = task.results.SaveWrittenFiles(c.t.Context(), task.assignment, exit, func() {})
	}
	if task.saver == nil { // the agent of a crashed host records the end
		failOnError(c.t, exec.WriteExit(site.TaskDir(id), exit))
	}
	task.restored.Close()
	task.saver = nil
	task.restored = nil
	task.hasEnded = true
	report.State = map[exec.ExitState]pb.TaskState{
		exec.Succeeded: pb.TaskState_TASK_STATE_SUCCEEDED,
		exec.Failed:    pb.TaskState_TASK_STATE_FAILED,
		exec.Stopped:   pb.TaskState_TASK_STATE_STOPPED,
		exec.Lost:      pb.TaskState_TASK_STATE_FAILED,
	}[exit.State]
	c.mustApply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: c.placed[rank], Reports: []*pb.TaskReport{report}}}})
	logstore.NewTaskDirRetention(site, discardLogger).RetireTask(id, "default")
	c.exchangeHoldings()
	if violations := state.CheckInvariants(c.machine.State()); violations != nil {
		c.t.Fatalf("CheckInvariants() = %v, want nil", violations)
	}
}

// stopRanks ends the running ranks in a random order, after their operations at the signal.
func (c *historyCluster) stopRanks(exit exec.Exit, atSignal map[int][]jobhistory.Op) {
	order := c.rand.Perm(len(c.tasks))
	if c.workdir != "" { // the agent of rank 0 waits for the other ranks of its directory
		order = append(slices.DeleteFunc(order, func(rank int) bool { return rank == 0 }), 0)
	}
	for _, rank := range order {
		if c.tasks[rank].hasEnded {
			continue
		}
		for _, op := range atSignal[rank] {
			c.perform(rank, op)
		}
		c.endTask(rank, exit)
	}
}

func (c *historyCluster) Exit(rank int) { c.endTask(rank, exitSucceeded) }

func (c *historyCluster) Crash(rank int) {
	c.endTask(rank, exitCrashed)
	c.stopRanks(exitTerminated, nil)
	c.startNextAttempt()
}

func (c *historyCluster) CrashHost(rank int) {
	mount := c.tasks[rank].dirs().Mount()
	c.restartAgentOf(rank, func() {
		failOnError(c.t, mount.Unmount())
		failOnError(c.t, os.RemoveAll(c.tmpfsOf(c.placed[rank])))
	})
	c.endTask(rank, exitLost)
	c.stopRanks(exitTerminated, nil)
	c.startNextAttempt()
}

func (c *historyCluster) Drain(rank int, atSignal map[int][]jobhistory.Op) {
	eviction := &pb.Eviction{JobId: c.job, Epoch: c.tasks[rank].assignment.Task.Epoch, Kind: pb.EvictionKind_EVICTION_KIND_DRAIN, Reason: "the node is drained"}
	c.mustApply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Evictions: []*pb.Eviction{eviction}}}})
	c.stopRanks(exitStopped, atSignal)
	c.moveRank(rank)
	c.startNextAttempt()
}

func (c *historyCluster) Stop(atSignal map[int][]jobhistory.Op) {
	c.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: c.job, User: "ada"}}})
	c.stopRanks(exitStopped, atSignal)
}
