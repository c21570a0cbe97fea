//go:build !race

package simulation

import (
	"encoding/json"
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file opens, stops and continues shells, and checks that each attempt starts with the files
// that the shell has stored last.

const (
	shellJob  = "shell"
	maxShells = 2
)

func isShell(j *pb.Job) bool { return state.JobName(j.Spec) == shellJob }

// useShell opens a shell, or interrupts an open one.
func (u *users) useShell() {
	c := u.c
	shells := u.unfinishedJobs(isShell)
	switch {
	case len(shells) == 0 || len(shells) < maxShells && c.OneIn(3):
		u.openShell()
	case c.OneIn(2):
		c.commitText(`change_job {job_id: %q, change {requeue: true}}`, Pick(c.World, shells...).Id)
	default:
		u.stoppedShell = Pick(c.World, shells...).Id
		c.commitText(`stop_job {job_id: %q}`, u.stoppedShell)
	}
}

// openShell continues the last stopped shell if that shell has stored files.
func (u *users) openShell() {
	c := u.c
	command, err := json.Marshal(taskconventions.ShellCommand())
	c.FailOnError(err)
	fields := fmt.Sprintf("command: %s, priority: low, min_run: 1s, resources: {gpus: %d}", command, c.Rand.IntN(2))
	spec := u.parseJob("team", shellJob, fields)
	var files content
	if old := c.State().Job(u.stoppedShell); state.IsJobFinished(old.GetState()) {
		for _, v := range c.State().WrittenFiles(old, 0) {
			ref := &pb.ArtifactRef{Name: v.Artifact, Version: v.Version}
			spec.Roles[0].Inputs = []*pb.InputSpec{{Artifact: ref, Path: taskconventions.WrittenFilesInput}}
			files = c.promises.shellFiles[old.Id]
		}
	}
	id := u.submitSpec("ada", spec, fields)
	c.promises.shellFiles[id] = files
}

// storesShellFiles reports whether a task that is ending has finished storing its files.
func (t *task) storesShellFiles() bool {
	a := t.Assignment
	if a.JobName != shellJob {
		return true
	}
	t.storeWrittenFiles()
	if !t.isContentAcknowledged() {
		return false
	}
	// After the servers have given up on a task, the next attempt does not wait for its files.
	if state.IsTaskLive(t.n.c.State().Task(t.id()).GetState()) {
		t.n.c.promises.shellFiles[a.Task.JobId] = content{producer: t.id()}
	}
	return true
}

func (p *promises) checkShellFiles(t *task) {
	c := p.c
	want := p.shellFiles[t.Assignment.Task.JobId]
	if want == (content{}) || p.lost[string(want.digest())] || c.State().Task(t.id()).GetDesired() != pb.TaskDesired_TASK_DESIRED_RUN {
		return
	}
	var got []content
	for _, in := range t.Assignment.Inputs {
		got = append(got, c.labelOf(in.Content))
	}
	if !slices.Equal(got, []content{want}) {
		c.Failf("the shell %s starts with the files %v, want %v", t.id(), got, want)
	}
	c.Logf("shell-restored %s", t.id())
}
