// Package outputlease keeps two jobs from writing the same output in a shared directory at the same
// time. See "Shared outputs" in agent/content/DESIGN.md.
package outputlease

import (
	"context"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/agent/taskfs"
	"llmos/proto/util/ctxtime"
)

const (
	// RenewInterval is how often the holder of a lease must call Renew.
	RenewInterval = 5 * time.Second
	// Duration is the time after the last renewal at which another job can take over an output.
	Duration = 2 * time.Minute

	retryDelay    = 500 * time.Millisecond
	revokedSuffix = ".revoked"
)

// ErrHeld indicates that another job renews a lease on the output. The message does not name that
// job, which can belong to another team.
var ErrHeld = errors.New("another running job has an output at, above or below the same real path, so the jobs would store each other's files; " +
	"wait for that job, choose another path, or use --code upload")

// ErrNotReservable indicates that a task can change an output, but cannot write a lease.
var ErrNotReservable = errors.New("the task cannot create a file in the output or in the working directory, " +
	"so llmos cannot keep other jobs from writing the same path; make the directory writable, free disk space, or use --code upload")

// ErrRevoked indicates that another job has taken over the output, or that the output's earlier job has returned.
var ErrRevoked = errors.New("another job has used the same path, because a node could not renew its reservation; run the job again")

// A Lease is a file that reserves an output for one job.
type Lease struct {
	Dir    string `json:"dir"`    // the parent of the state directory, as a path of View.Base
	Name   string `json:"name"`   // of the file: JOB-EPOCH-RANDOM
	Output string `json:"output"` // relative to Dir; the content of the file
}

// A Request describes the lease that a task needs.
type Request struct {
	Output string // relative to the working directory
	Job    string // equal for all tasks that may share the output; contains no dash
	Epoch  uint64
	OnWait func() // called while another lease is neither renewed nor expired
}

// Acquire reserves an output. If the output is read-only, Acquire only checks for other
// leases, and returns nil. It waits for at most twice the Duration.
func (v View) Acquire(ctx context.Context, r Request) (*Lease, error) {
	place, err := v.locate(r.Output)
	if err != nil {
		return nil, err
	}
	firstSeen := map[string]time.Time{}
	for deadline := time.Now().Add(2 * Duration); time.Now().Before(deadline); {
		// Both of two competing tasks write before they read, so at least one sees the other.
		lease, now := v.create(place, r)
		others, err := v.findConflicts(ctx, place, r, now)
		if err == nil && len(others) == 0 {
			if lease == nil && v.canChange(ctx, path.Join(v.Workdir, r.Output), maxSearchDepth) {
				return nil, ErrNotReservable
			}
			return lease, nil
		}
		if lease != nil {
			err = errors.Join(err, v.Release(*lease))
		}
		if err != nil {
			return nil, err
		}
		for name, renewed := range others {
			first, isKnown := firstSeen[name]
			if !isKnown {
				firstSeen[name] = renewed
			} else if renewed.Sub(first) > RenewInterval*3/2 { // one renewal can precede a release
				return nil, ErrHeld
			}
		}
		r.OnWait()
		if err := ctxtime.Sleep(ctx, retryDelay+rand.N(retryDelay)); err != nil {
			return nil, err
		}
	}
	return nil, ErrHeld
}

// canChange reports whether the task can write to any existing file or directory of an output.
func (v View) canChange(ctx context.Context, name string, depth int) bool {
	if v.Base.IsWritable(name) {
		return true
	}
	if depth == 0 || ctx.Err() != nil {
		return false
	}
	children := listDir(v.Base, name) // name may be a file
	return slices.ContainsFunc(children, func(child string) bool {
		child = path.Join(name, child)
		info, err := v.Base.Lstat(child)
		return err == nil && info.Mode()&fs.ModeSymlink == 0 && v.canChange(ctx, child, depth-1)
	})
}

// create writes a lease in the first writable directory. It also returns the file system's time, so
// that the clocks of the nodes need not agree.
func (v View) create(place location, r Request) (*Lease, time.Time) {
	for _, lease := range place.candidates {
		lease.Name = fmt.Sprintf("%s-%d-%s", r.Job, r.Epoch, cryptorand.Text())
		if v.Renew(lease) != nil {
			continue
		}
		if info, err := v.Base.Stat(lease.path()); err == nil {
			return &lease, info.ModTime()
		}
	}
	return nil, time.Now()
}

func (l Lease) path() string { return path.Join(l.Dir, leasesDir, l.Name) }

// Renew extends a lease. It creates the file again if a command such as git clean has deleted it. It
// returns ErrRevoked if another job has taken over the output.
func (v View) Renew(l Lease) error {
	dir, err := v.Base.OpenDir(l.Dir) // no link can lead out of dir
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	name := path.Join(leasesDir, l.Name)
	err = dir.WriteShared(name, []byte(l.Output+"\n"))
	if errors.Is(err, fs.ErrNotExist) {
		if err = MakeStateDir(dir, "."); err == nil {
			err = dir.WriteShared(name, []byte(l.Output+"\n"))
		}
	}
	if v.IsRevoked(l) {
		return ErrRevoked
	}
	return err
}

// IsRevoked reports whether another job has taken over the output after the lease had expired.
func (v View) IsRevoked(l Lease) bool {
	_, err := v.Base.Lstat(l.path() + revokedSuffix)
	return err == nil
}

// RevokeOthers revokes the leases of all other jobs that overlap a revoked lease. The caller's task has kept
// running, so those outputs can contain its files.
func (v View) RevokeOthers(l Lease) error {
	v.Workdir = l.Dir
	place, err := v.locate(l.Output)
	if err != nil {
		return err
	}
	job, _, _ := strings.Cut(l.Name, "-")
	afterAllExpiries := time.Now().AddDate(1, 0, 0)
	_, err = v.findConflicts(context.Background(), place, Request{Job: job}, afterAllExpiries)
	return err
}

// Release deletes a lease.
func (v View) Release(l Lease) error {
	return errors.Join(v.Base.RemoveAll(l.path()), v.Base.RemoveAll(l.path()+revokedSuffix))
}

// revoke leaves a mark for the holder of an expired lease, whose task may still run.
func revoke(dir *taskfs.Dir, name string) {
	f, err := dir.OpenFile(name+revokedSuffix, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err == nil {
		_ = f.Close() // nothing was written
	}
}
