package schedulerinput

import (
	"fmt"
	"testing"

	"llmos/server/scheduler"
)

// TestMovingJobToFrontReordersOnlyItsOwnersJobs checks that a moved job takes its owner's first
// queue position, and that the owner's jobs keep the same set of positions.
func TestMovingJobToFrontReordersOnlyItsOwnersJobs(t *testing.T) {
	jobs := []scheduler.Job{{ID: "a1", User: "ann", Submit: 1}, {ID: "b1", User: "bob", Submit: 2}, {ID: "a2", User: "ann", Submit: 3},
		{ID: "a3", User: "ann", Submit: 4, MovedToFrontAt: 9}, {ID: "a4", User: "ann", Submit: 5, MovedToFrontAt: 10}, {ID: "high", User: "ann", Submit: 6, Priority: 80},
		{ID: "lab", User: "ann", Submit: 7, Queue: "lab", MovedToFrontAt: 11}}
	ApplyMoveToFront(jobs)
	got := ""
	for _, j := range jobs {
		got += fmt.Sprintf(" %s:%d", j.ID, j.Submit)
	}
	if want := " a1:4 b1:2 a2:5 a3:3 a4:1 high:6 lab:7"; got != want {
		t.Errorf("queue positions after ApplyMoveToFront() =%s, want%s", got, want)
	}
}
