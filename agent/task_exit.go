package agent

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"

	"llmos/agent/content/save"
	"llmos/agent/exec"
	"llmos/agent/exec/diskusage"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// exitStages lists, in order, what the agent does after a task has exited and its final checkpoint
// is stored. Each stage can amend the exit, which the agent reports after the last stage. The context
// is canceled if the agent stops. The next agent process then runs all stages again.
var exitStages = []func(*taskExit, context.Context){
	(*taskExit).excuseEarlierHost,
	(*taskExit).excuseRestoreFailure,
	(*taskExit).excuseMemoryExhaustion,
	(*taskExit).excuseDiskFull,
	(*taskExit).addFirewallDiagnosis,
	(*taskExit).saveOutputs,
	(*taskExit).excuseRestoreFailure, // an output can contain on-demand files
	(*taskExit).saveWrittenFiles,
	(*taskExit).noteStoredSaves,
	(*taskExit).runEpilog,
}

// taskExit is the state that the exit stages of one task share.
type taskExit struct {
	taskRunner
	assignment *pb.Assignment
	saver      *save.Saver // nil if the job does not use checkpoints
	exit       exec.Exit

	hasRestoreFailure bool // the exit already reflects the failure
}

// runExitStages returns the exit to report for a task.
func (r taskRunner) runExitStages(ctx context.Context, a *pb.Assignment, saver *save.Saver, exit exec.Exit) exec.Exit {
	e := &taskExit{taskRunner: r, assignment: a, saver: saver, exit: exit}
	for _, stage := range exitStages {
		stage(e, ctx)
	}
	return e.exit
}

func (e *taskExit) taskID() string { return e.assignment.GetTask().GetId() }

// isBlamed reports whether the task failed, and the failure so far counts against the job.
func (e *taskExit) isBlamed() bool { return e.exit.State == exec.Failed && !e.exit.Blameless }

// excuseEarlierHost excuses a task that was signaled together with the previous agent of a portable
// data directory. A shim can record its task's SIGKILL just before the shim itself is killed.
func (e *taskExit) excuseEarlierHost(context.Context) {
	if e.inherited && !e.exit.Blameless && (e.exit.ShimTerminated || e.exit.Signal == int(syscall.SIGKILL)) {
		e.exit = exec.ExcuseTermination(e.exit)
	}
}

// excuseRestoreFailure ends a task that could not read an on-demand file like a task that could not fetch
// its checkpoint. That includes a task that succeeded, because a script can ignore the error.
func (e *taskExit) excuseRestoreFailure(context.Context) {
	failure := e.restored.Failure()
	if failure == nil || e.hasRestoreFailure {
		return
	}
	e.hasRestoreFailure = true
	switch {
	case failure.ServerDied && !e.isBlamed():
	case failure.NoIntactCopy:
		e.exit.State = exec.Stopped
		e.exit.ResumeFailed = true
		e.exit.NoIntactCopy = true
		e.exit.BadCopyNodes = strings.Join(failure.SourceIDs, " ")
		e.exit.AmendReason(failure.Reason)
	case e.exit.State != exec.Stopped:
		e.exit.State = exec.Failed
		e.exit.Code = cmp.Or(e.exit.Code, exec.ExitCannotStart)
		e.exit.Blameless = true
		e.exit.AmendReason(failure.Reason)
	}
}

func (e *taskExit) excuseMemoryExhaustion(context.Context) {
	e.exit = e.saver.ExcuseMemoryExhaustion(e.exit)
}

// diskBlameDivisor sets when a task is responsible for a full disk: if it uses more than
// 1/diskBlameDivisor of the disk.
const diskBlameDivisor = 10

// excuseDiskFull marks a failure as the node's fault if the disk was full and this task did not
// fill it. A task that was admitted to a full disk is not excused, because its retry would get the same disk.
func (e *taskExit) excuseDiskFull(context.Context) {
	if !e.isBlamed() || e.devices == nil {
		return
	}
	size, full := e.devices.CheckDiskFull()
	if !full {
		return
	}
	hasFilledDisk := exec.DiskUsage(e.site.TaskDir(e.taskID()))+e.volumeDiskUsage() > size/diskBlameDivisor
	switch {
	case !hasFilledDisk && !e.startsOnFullDisk:
		e.exit.Blameless = true
		e.exit.AmendReason(fmt.Sprintf("the disk of node %s was full, and the task failed (%s)", e.site.NodeName, e.exit.Reason))
	case len(e.assignment.GetVolumes()) > 0:
		e.exit.AmendReason(fmt.Sprintf("%s; the disk of node %s is full; to free space, run a job that deletes files from the volumes",
			e.exit.Reason, e.site.NodeName))
	}
}

// volumeDiskUsage returns the disk space of the files in the task's volumes.
func (e *taskExit) volumeDiskUsage() int64 {
	var roots []string
	for _, v := range e.assignment.GetVolumes() {
		roots = append(roots, taskenv.VolumeRoot(filepath.Join(e.site.VolumesDir(), v.Definition.GetId())))
	}
	bytes, _ := diskusage.AllocatedBytes(roots, nil) // a partial sum is enough to assign the blame
	return bytes
}

// addFirewallDiagnosis appends a hint to a task's failure reason if a firewall appears to block the
// connection to rank 0.
func (e *taskExit) addFirewallDiagnosis(ctx context.Context) {
	if !e.isBlamed() || e.devices == nil {
		return
	}
	if reason := diagnoseFirewall(ctx, (&net.Dialer{}).DialContext, e.assignment, e.devices.Record.Current()); reason != "" {
		e.exit.AmendReason(e.exit.Reason + "; " + reason)
	}
}

// saveOutputs stores the declared outputs of a successful task, and the exception of a failed
// Python function. The exit of a successful task changes if the outputs cannot be stored.
func (e *taskExit) saveOutputs(ctx context.Context) {
	a := e.assignment
	raised := e.exit.State == exec.Failed && e.exit.StartedMS > 0 && taskconventions.IsPythonFunction(a.GetRole().GetCommand())
	if e.exit.State != exec.Succeeded && !raised || len(a.GetOutputs())+len(a.GetOutputParts()) == 0 {
		return
	}
	e.post(taskSavingEvent{e.taskID()})
	if !raised && !e.waitForOtherWriters(ctx) { // the report of a failure must not wait
		return
	}
	parts, ok := e.waitForOutputParts(ctx)
	if !ok {
		return
	}
	stored := e.exit
	var isRead atomic.Bool
	warn := func(reason string) { e.post(taskWarningEvent{a.GetTask().GetId(), reason}) }
	notify := func(text string) { e.post(inputWarningEvent{e.taskID(), text}) }
	err := e.readResults(ctx, a, func() bool { return !isRead.Load() }, func(ctx context.Context) {
		waitForServers := e.results.ReadOutputs(ctx, a, parts, warn, notify)
		isRead.Store(true)
		stored = waitForServers(stored)
	})
	switch {
	case raised: // a function that crashed has no output, and keeps its exit code and reason
	case err != nil:
		reason := fmt.Sprintf("cannot store the outputs, because %v; the files stay in the working directory", err)
		e.exit = save.FailWithoutOutput(e.exit, reason)
	default:
		e.exit = stored
	}
}

// saveWrittenFiles stores the files in the task's private working directory. If an output is missing,
// the result is probably among those files.
func (e *taskExit) saveWrittenFiles(ctx context.Context) {
	if e.exit.StartedMS == 0 {
		return
	}
	e.exit = e.withWrittenFilesSaved(ctx, e.assignment, e.exit)
	if e.exit.OutputMissing && e.assignment.GetJobSubmittedMs() != 0 {
		e.exit.AmendReason(e.exit.Reason + "; " + pullHint(e.assignment))
	}
}

// pullHint returns the advice for downloading the written files of a job. One download has the files of one rank.
func pullHint(a *pb.Assignment) string {
	task := a.GetTask()
	if a.GetAttempt().GetWorldSize() > 1 {
		return fmt.Sprintf("to download the files, run this command for each rank: llmos pull --rank %d %s",
			task.GetRank(), task.GetJobId())
	}
	return "to download the files that the job wrote, run: llmos pull " + task.GetJobId()
}

// noteStoredSaves records whether the gang's later steps can do without the task.
func (e *taskExit) noteStoredSaves(context.Context) {
	e.exit.SavesStored = e.exit.State == exec.Succeeded && e.saver.HasStoredAllSaves()
}

// withWrittenFilesSaved stores the written files of an ended task, and returns its amended exit.
func (r taskRunner) withWrittenFilesSaved(ctx context.Context, a *pb.Assignment, exit exec.Exit) exec.Exit {
	if a.GetJobSubmittedMs() != 0 {
		exit.FilesNotice = r.results.SaveWrittenFiles(ctx, a, exit, func() { r.post(taskSavingEvent{a.GetTask().GetId()}) })
	}
	return exit
}
