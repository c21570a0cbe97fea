package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"llmos/agent/exec/starterror"
	"llmos/agent/mountwatch"
	"llmos/agent/reconcile"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file keeps a file system that does not respond from holding a task's resources. See "Hung
// mounts" in exec/DESIGN.md.

const (
	pathCheckInterval = 5 * time.Second
	pathRetryDelay    = time.Second
	// abandonDelay is how long a canceled start stage can take to return.
	abandonDelay = 10 * time.Second
	// resultPatience is how long a task without processes waits for the file system with its results.
	// stoppedResultPatience applies if the task is being stopped.
	resultPatience        = time.Minute
	stoppedResultPatience = 10 * time.Second
	// maxAbandonedCalls is the number of abandoned calls at which the node starts no more tasks.
	maxAbandonedCalls = 1024
	// maxReportedPaths limits the blocked paths in a node sample.
	maxReportedPaths = 16
)

// pathGuard runs the work that can block on a user's file system. It is safe for concurrent use.
type pathGuard struct {
	*mountwatch.Watcher
	abandoned atomic.Int32 // calls that were abandoned and have not returned
}

func newPathGuard() *pathGuard { return &pathGuard{Watcher: mountwatch.New()} }

// run calls work, and reports whether work returned before giveUp did. giveUp must return when its
// context is canceled. If run abandons work, it calls cleanUp when work finally returns.
func (g *pathGuard) run(work func(), giveUp func(workDone context.Context), cleanUp func()) (finished bool) {
	workDone, finish := context.WithCancel(context.Background())
	go func() {
		defer finish()
		work()
	}()
	giveUp(workDone)
	if workDone.Err() != nil {
		return true
	}
	g.abandoned.Add(1)
	context.AfterFunc(workDone, func() {
		cleanUp()
		g.abandoned.Add(-1)
	})
	return false
}

// waitForPaths waits until the file systems that the task needs respond. A task that waits here holds
// no thread.
func (s *taskStart) waitForPaths(ctx context.Context) error {
	if s.paths.abandoned.Load() >= maxAbandonedCalls {
		err := errors.New("too many file operations of earlier tasks are blocked; to list the file systems that do not respond, run: llmos nodes")
		return starterror.Wrap(starterror.Node, false, err)
	}
	s.paths.Wait(ctx, s.site.OwnStartPaths(s.assignment))
	return s.waitOrOmitJobDir(ctx)
}

// abandonable returns a stage that runs stages in order. If the task is stopped and the stages do not
// return, they continue on their own copy of the state, and release that state when they return.
func abandonable(stages ...startStage) startStage {
	return func(s *taskStart, ctx context.Context) error {
		own := *s
		var err error
		work := func() { err = own.runStages(ctx, stages) }
		giveUp := func(workDone context.Context) {
			select {
			case <-workDone.Done():
			case <-ctx.Done():
				_ = ctxtime.Sleep(workDone, abandonDelay)
			}
			if workDone.Err() == nil && !s.preventStart() {
				<-workDone.Done() // a shim has the task, so the last stage is about to return
			}
		}
		if !s.paths.run(work, giveUp, own.discard) {
			s.isAbandoned = true
			return ctx.Err()
		}
		*s = own
		return err
	}
}

// readResults calls read, which reads the results of a task that has no processes. If the task's file
// system does not respond while needsPaths returns true, readResults cancels and abandons read, and
// returns the cause.
func (r taskRunner) readResults(ctx context.Context, a *pb.Assignment, needsPaths func() bool, read func(context.Context)) (err error) {
	paths := r.site.ResultPaths(a)
	if len(paths) == 0 {
		read(ctx)
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	giveUp := func(workDone context.Context) { err = r.waitUntilBlocked(workDone, paths, needsPaths) }
	if r.paths.run(func() { read(ctx) }, giveUp, func() {}) {
		return nil
	}
	return err
}

// waitUntilBlocked returns an error when one of paths has been blocked for too long, or nil when ctx
// is canceled.
func (r taskRunner) waitUntilBlocked(ctx context.Context, paths []string, needsPaths func() bool) error {
	for ctxtime.Sleep(ctx, pathRetryDelay) == nil {
		path := r.paths.Check(ctx, paths, mountwatch.BlockedAfter)
		if path == "" || !needsPaths() {
			r.wait.blockedSince = time.Time{}
			continue
		}
		if r.wait.blockedSince.IsZero() {
			r.wait.blockedSince = r.now()
		}
		patience := resultPatience
		if r.wait.isStopped.Load() {
			patience = stoppedResultPatience
		}
		// A busy server is late for every probe, but no single probe lasts long.
		waited := min(r.now().Sub(r.wait.blockedSince), r.paths.PendingFor(path))
		if waited >= patience {
			return fmt.Errorf("the file system at %s did not respond on node %s", path, r.site.NodeName)
		}
	}
	return nil
}

// resultWait is the state of one task's calls of readResults, which share one patience.
type resultWait struct {
	isStopped    atomic.Bool // set by the supervisor
	blockedSince time.Time
	merge        chan *pb.OutputMerge // see updateOutputMerges
	writersEnded chan struct{}        // see releaseSharedParts
}

// watchTaskPaths periodically reports the file systems on which the live tasks may be blocked.
func (sup *supervisor) watchTaskPaths(ctx context.Context) {
	known := map[*pb.Assignment][]string{} // listing the paths can require a user lookup
	runPeriodically(ctx, pathCheckInterval, func(time.Time) {
		reply := make(liveTasksQuery, 1)
		if sup.isIdle() || !sup.post(reply) {
			return
		}
		var live []*pb.Assignment
		select {
		case live = <-reply:
		case <-ctx.Done():
		}
		previous := known
		known = make(map[*pb.Assignment][]string, len(live))
		results := make(blockedPathsEvent, len(live))
		var checks sync.WaitGroup
		for i, a := range live {
			paths := previous[a]
			if paths == nil {
				paths = slices.Concat(sup.site.StartPaths(a), taskenv.ProgramPaths(a))
			}
			known[a] = paths
			results[i].id = a.GetTask().GetId()
			checks.Go(func() { results[i].path = sup.paths.Check(ctx, paths, mountwatch.BlockedAfter) })
		}
		checks.Wait()
		sup.post(results)
	})
}

// liveTasksQuery requests the assignments of the tasks that have not ended.
type liveTasksQuery chan []*pb.Assignment

func (q liveTasksQuery) apply(v *supervisor) {
	var live []*pb.Assignment
	for _, t := range v.tasks {
		if t.phase != reconcile.Ended {
			live = append(live, t.assignment)
		}
	}
	q <- live
}

// blockedPathsEvent carries the blocked path of each live task. The path is usually empty.
type blockedPathsEvent []struct{ id, path string }

func (e blockedPathsEvent) apply(v *supervisor) {
	for _, result := range e {
		t := v.tasks[result.id]
		if t == nil || t.phase == reconcile.Ended {
			continue
		}
		survives := t.killed && !t.saving && t.startedMS != 0 && v.now().Sub(t.killedAt) > pathCheckInterval
		if t.progress.GetBlockedPath() == result.path && t.progress.GetSurvivesKill() == survives {
			continue
		}
		if result.path != "" {
			v.log.Warn("a file system of the task does not respond", "task", result.id, "path", result.path)
		}
		v.updateProgress(t, func(p *pb.Progress) {
			p.BlockedPath = result.path
			p.SurvivesKill = survives
		})
	}
}

// addBlockedPaths adds the paths that do not respond to a node sample, and returns the sample.
func (g *pathGuard) addBlockedPaths(sample *pb.NodeSample) *pb.NodeSample {
	paths := g.Blocked()
	sample.BlockedPaths = paths[:min(len(paths), maxReportedPaths)]
	return sample
}
