//go:build unix

package slurmcluster

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"llmos/proto/fault"
)

func TestParseTimeLeft(t *testing.T) {
	for text, want := range map[string]time.Duration{"4:57": 297 * time.Second, "2:00:01": 2*time.Hour + time.Second, "3-01:00:00": 73 * time.Hour,
		"UNLIMITED": Unlimited, "INVALID": 0} {
		if got, err := parseTimeLeft(text); got != want || err != nil {
			t.Errorf("parseTimeLeft(%q) = %v, %v, want %v", text, got, err, want)
		}
	}
	if got, err := parseTimeLeft(""); err == nil {
		t.Errorf(`parseTimeLeft("") = %v, want an error`, got)
	}
}

func stateIs(state string, err error) StateFunc {
	return func(context.Context, int) (string, error) { return state, err }
}

func TestAcquireRequiresEndedOwner(t *testing.T) {
	owner := Allocation{Cluster: "a", JobID: 1}
	const inUse = "Slurm job 1 is using the state directory, and is in the state "
	for _, c := range []struct {
		name     string
		next     Allocation
		state    StateFunc
		released bool
		want     string
	}{
		{"ended", Allocation{Cluster: "a", JobID: 2}, stateIs("TIMEOUT", nil), false, ""},
		{"no longer listed", Allocation{Cluster: "a", JobID: 2}, stateIs("", nil), false, ""},
		{"requeued", Allocation{Cluster: "a", JobID: 1, Restarts: 1}, stateIs("RUNNING", nil), false, ""},
		{"released", owner, stateIs("RUNNING", nil), true, ""},
		{"same allocation", owner, stateIs("RUNNING", nil), false, inUse + "RUNNING"},
		{"suspended", Allocation{Cluster: "a", JobID: 2}, stateIs("SUSPENDED", nil), false, inUse + "SUSPENDED"},
		{"no controller", Allocation{Cluster: "a", JobID: 2}, stateIs("", errors.New("down")), false, "cannot check whether Slurm job 1 still uses the state directory: down"},
		{"other cluster", Allocation{Cluster: "b", JobID: 2}, stateIs("", nil), false, "job 1 of the Slurm cluster a has locked the state directory, and this job runs on the cluster b"},
	} {
		first, err := owner.Acquire(t.Context(), t.TempDir(), nil)
		if err == nil && c.released {
			err = first.Release()
		}
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if _, err := c.next.Acquire(t.Context(), first.Dir, c.state); err != nil {
			got = fault.From(err).Fault.Message
		}
		if got != c.want || first.IsSuperseded() != (c.want == "") {
			t.Errorf("%s: Acquire returned the error %q and IsSuperseded is %v, want the error %q", c.name, got, first.IsSuperseded(), c.want)
		}
	}
}

func TestOnlyOneAllocationSucceedsAnEndedOwner(t *testing.T) {
	first, err := Allocation{JobID: 1}.Acquire(t.Context(), t.TempDir(), nil)
	if err != nil {
		t.Fatal(err)
	}
	state := func(_ context.Context, job int) (string, error) {
		if job == 1 {
			return "FAILED", nil
		}
		return "RUNNING", nil
	}
	var owners atomic.Int32
	var all sync.WaitGroup
	for job := 2; job < 34; job++ {
		all.Go(func() {
			if _, err := (Allocation{JobID: job}).Acquire(t.Context(), first.Dir, state); err == nil {
				owners.Add(1)
			}
		})
	}
	if all.Wait(); owners.Load() != 1 {
		t.Errorf("%d allocations acquired the lock, want 1", owners.Load())
	}
}
