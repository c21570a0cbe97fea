package slurmcluster

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file locks a directory for one allocation without file locks, which some shared filesystems
// enforce only within a node.
//
// The lock is a sequence of numbered symbolic links. The target of the last link names the owner.
// An allocation takes the lock by creating the next link, after Slurm has confirmed that the owner
// has ended. The file server lets only one client create a name. Links are never deleted, so a
// client with an outdated directory listing cannot create a link out of order.

const (
	releasedTarget = "released"
	// ownerExitTimeout limits the wait for an owner whose processes Slurm is terminating.
	ownerExitTimeout  = 5 * time.Minute
	ownerPollInterval = 2 * time.Second
)

// statesWithoutProcesses lists the job states in which no process of the job runs. A requeued job
// is PENDING.
var statesWithoutProcesses = []string{"", "BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED", "NODE_FAIL", "OUT_OF_MEMORY",
	"PENDING", "PREEMPTED", "REQUEUE_HOLD", "SPECIAL_EXIT", "TIMEOUT"}

// Lock is an allocation's lock on a directory.
type Lock struct {
	Dir    string // contains the links
	Number int    // differs for each acquisition
}

// StateFunc has the signature of JobState.
type StateFunc func(ctx context.Context, job int) (string, error)

// Acquire locks dir for the allocation. It returns a conflict if the owner may still be running.
func (a Allocation) Acquire(ctx context.Context, dir string, stateOf StateFunc) (Lock, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return Lock{}, err
	}
	self, err := json.Marshal(a)
	if err != nil {
		return Lock{}, err
	}
	for last := (Lock{Dir: dir}); ; last = last.next() {
		if last.IsSuperseded() {
			continue
		}
		if last.Number > 0 {
			if err := a.waitForOwner(ctx, last, stateOf); err != nil {
				return Lock{}, err
			}
		}
		if err := os.Symlink(string(self), last.next().path()); !errors.Is(err, fs.ErrExist) {
			return last.next(), err
		}
	}
}

// waitForOwner returns nil once the owner of l has ended.
func (a Allocation) waitForOwner(ctx context.Context, l Lock, stateOf StateFunc) error {
	target, err := os.Readlink(l.path())
	if err != nil || target == releasedTarget {
		return err
	}
	conflict := func(format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, format, args...).
			Hint("if no allocation uses the state directory, run: ln -s %s %s", releasedTarget, l.next().path())
	}
	var owner Allocation
	switch {
	case json.Unmarshal([]byte(target), &owner) != nil:
		return conflict("the lock %s does not name a Slurm job", l.path())
	case owner.Cluster != a.Cluster:
		return conflict("job %d of the Slurm cluster %s has locked the state directory, and this job runs on the cluster %s", owner.JobID, owner.Cluster, a.Cluster)
	case owner.JobID == a.JobID && owner.Restarts < a.Restarts:
		return nil
	}
	for deadline := time.Now().Add(ownerExitTimeout); ; {
		state, err := stateOf(ctx, owner.JobID)
		switch {
		case err != nil:
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot check whether Slurm job %d still uses the state directory: %w", owner.JobID, err).
				Hint("submit the script again when squeue works")
		case slices.Contains(statesWithoutProcesses, state):
			return nil
		case state != "COMPLETING" || time.Now().After(deadline):
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "Slurm job %d is using the state directory, and is in the state %s", owner.JobID, state).
				Hint("use another --state-dir, or submit the script with: sbatch --dependency=afterany:%d", owner.JobID)
		}
		if err := ctxtime.Sleep(ctx, ownerPollInterval); err != nil {
			return err
		}
	}
}

// IsSuperseded reports whether the lock was released or has a later owner. An owner can lose the
// lock while it runs if Slurm has declared the owner's node failed.
func (l Lock) IsSuperseded() bool {
	_, err := os.Lstat(l.next().path())
	return err == nil
}

// Release unlocks the directory. Without Release, the lock ends with the allocation.
func (l Lock) Release() error { return os.Symlink(releasedTarget, l.next().path()) }

func (l Lock) next() Lock   { return Lock{Dir: l.Dir, Number: l.Number + 1} }
func (l Lock) path() string { return filepath.Join(l.Dir, strconv.Itoa(l.Number)) }
