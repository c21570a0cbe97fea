package api

import (
	"slices"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestListRunsListsEachElementOnceWithItsParameters(t *testing.T) {
	c := newTeamCluster(t)
	// The values would exceed the size limit of an array if every element stored them.
	spec := teamJobSpec("sweep", "red")
	spec.Array = &pb.ArraySpec{Count: 1000, Parameters: []*pb.SweepParameter{{Name: "text", Values: slices.Repeat([]string{strings.Repeat("x", 100)}, 1000)}}}
	spec.Array.Parameters[0].Values[7] = "seven"
	sweep, single := c.mustSubmit("rita", spec), c.mustSubmit("rita", teamJobSpec("train", "red"))
	resp, err := c.clusterClient("rita").ListRuns(c.ctx, &pb.ListRunsRequest{JobIds: []string{sweep.Id + "_7," + single.Id, sweep.Id}})
	if err != nil || len(resp.Runs) != 1001 {
		t.Fatalf("ListRuns() returned %d runs and the error %v, want 1001 runs", len(resp.GetRuns()), err)
	}
	if resp.Runs[0].Parameters["text"] != "seven" || len(resp.Runs[1].Parameters) > 0 || !slices.Equal(resp.ParameterNames, []string{"text"}) {
		t.Errorf("ListRuns() returned the runs %v and the names %v, want text=seven, then a run without parameters, and the name text", resp.Runs[:2], resp.ParameterNames)
	}
}

func TestListRunsRejectsInvalidRequest(t *testing.T) {
	c := newTeamCluster(t)
	job := []string{c.mustSubmit("rita", teamJobSpec("train", "red")).Id}
	for req, want := range map[*pb.ListRunsRequest]pb.ErrorKind{
		{}:                                pb.ErrorKind_ERROR_KIND_INVALID,
		{JobIds: slices.Repeat(job, 101)}: pb.ErrorKind_ERROR_KIND_INVALID,
		{JobIds: job, Goal: 9}:            pb.ErrorKind_ERROR_KIND_INVALID,
		{JobIds: []string{"missing"}}:     pb.ErrorKind_ERROR_KIND_NOT_FOUND,
	} {
		if _, err := c.clusterClient("rita").ListRuns(c.ctx, req); fault.Kind(err) != want {
			t.Errorf("ListRuns(%v) = %v, want an error of kind %v", req, err, want)
		}
	}
}
