package api

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestErrorHintsSuggestOnlyChildJobsThatExist(t *testing.T) {
	const pending, running, failed = pb.JobState_JOB_STATE_PENDING, pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_FAILED
	array := &pb.JobSpec{Name: "x", Array: &pb.ArraySpec{Count: 2, Indices: "3,7"}}
	cron := &pb.JobSpec{Name: "x", Cron: &pb.CronSpec{Schedule: "@daily"}}
	const noneRunning = "no child job is running; to see why, run: llmos why x-1"
	type child struct {
		index int32
		state pb.JobState
	}
	for _, c := range []struct {
		name         string
		spec         *pb.JobSpec
		children     []child
		log, running string
	}{
		{"array without index 0", array, []child{{3, failed}, {7, running}},
			"to see the log of the first array job, run: llmos logs x-1_3", "specify a running child job, such as x-1_7"},
		{"cron job before its first run", cron, nil,
			"specify a child job; to see the status of the parent job, run: llmos why x-1", noneRunning},
		{"cron job whose early runs were removed", cron, []child{{9, failed}, {10, pending}},
			"to see the log of the newest child job, run: llmos logs x-1_10", noneRunning},
		{"service whose first replica was replaced", serviceSpec("x"), []child{{4, running}},
			"to see the log of the newest child job, run: llmos logs x-1_4", "specify a running child job, such as x-1_4"},
	} {
		txn := state.Begin(state.New(), 1, 0)
		parent := &pb.Job{Id: "x-1", Spec: c.spec, State: running}
		txn.PutJob(parent)
		for _, j := range c.children {
			txn.PutJob(&pb.Job{Id: state.ChildJobID(parent.Id, j.index), Parent: parent.Id, ArrayIndex: j.index, Spec: simpleSpec("x", 1), State: j.state})
		}
		st := txn.Commit()
		if got := childLogHint(st, parent); got != c.log {
			t.Errorf("%s: childLogHint() = %q, want %q", c.name, got, c.log)
		}
		if got := runningChildHint(st, parent); got != c.running {
			t.Errorf("%s: runningChildHint() = %q, want %q", c.name, got, c.running)
		}
	}
}

func TestSignalErrorSuggestsChildJobOnlyForParentJob(t *testing.T) {
	c := newTeamCluster(t)
	sweep := teamJobSpec("sweep", "red")
	sweep.Array = &pb.ArraySpec{Count: 2, Indices: "3,7"}
	array, single := c.mustSubmit("rita", sweep), c.mustSubmit("rita", teamJobSpec("train", "red"))
	c.startJob(c.f.State().Job(array.Id + "_7"))
	for id, hint := range map[string]string{
		array.Id:  "(hint: specify a running child job, such as " + array.Id + "_7)",
		single.Id: "(hint: to see the job's state, run: llmos ps " + single.Id + ")",
	} {
		_, err := c.clusterClient("rita").SignalJob(c.ctx, &pb.SignalJobRequest{JobId: id, Signal: "USR1"})
		c.wantError(err, conflict, hint)
	}
}
