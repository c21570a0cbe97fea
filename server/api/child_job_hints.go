package api

import (
	"llmos/fsm/state"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

// This file builds the hints for requests that name a job array, cron job or service where only a
// child job is valid. A hint names a child job only if that job exists.

// runningChildHint returns the hint for a request that needs a running task.
func runningChildHint(st *state.State, parent *pb.Job) string {
	for child := range st.ActiveChildren(parent.Id) {
		if child.State == pb.JobState_JOB_STATE_RUNNING {
			return "specify a running child job, such as " + child.Id
		}
	}
	return "no child job is running; to see why, run: llmos why " + parent.Id
}

// childLogHint returns the hint for a log request. It suggests the first job of an array, and the
// newest run or replica.
func childLogHint(st *state.State, parent *pb.Job) string {
	if array := parent.Spec.GetArray(); array != nil {
		return "to see the log of the first array job, run: llmos logs " + state.ChildJobID(parent.Id, indices.Of(array).Min())
	}
	newest := ""
	for child := range st.Children(parent.Id) {
		newest = child.Id
	}
	if newest == "" {
		return "specify a child job; to see the status of the parent job, run: llmos why " + parent.Id
	}
	return "to see the log of the newest child job, run: llmos logs " + newest
}
