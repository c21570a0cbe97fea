// Package uploader runs on the leader, and makes the nodes copy checkpoints and artifact versions to
// their stores outside the cluster. The replicated state records what is stored. Every step is
// idempotent, so a new leader continues the uploads of the previous leader.
//
// A job has one upload at a time, of its newest checkpoint. A job that saves faster than its store accepts
// data therefore skips checkpoints, and never waits. The same holds for the versions of a volume.
package uploader

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

const (
	// planIdleFactor limits the CPU time of the plans, which visit every version in the cluster.
	planIdleFactor = 20

	scanInterval = 500 * time.Millisecond
	// maxUploadsPerStore applies to each store separately, so that an unreachable store delays no other.
	maxUploadsPerStore = 16
	minRetryDelay      = time.Second
	maxRetryDelay      = 2 * time.Minute
)

// Cluster is the leader's access to the cluster.
type Cluster struct {
	State   func() *state.State
	Agent   func(*pb.Node) (pb.AgentServiceClient, error)
	Propose func(context.Context, ...*pb.Command) ([]*pb.Result, error)
	Log     *slog.Logger
	// ConsistentState fails on a deposed leader, whose state could make a sweep delete a new copy.
	ConsistentState func(context.Context) (*state.State, error)
}

// progress is the state of the uploads for one key.
type progress struct {
	location string             // store of the latest upload
	cancel   context.CancelFunc // ends the running upload; nil if none is running
	failures int                // consecutive failures
	retryAt  time.Time
}

// readyFor reports whether an upload to location may start. If the key has moved to another store,
// readyFor cancels the running upload or clears the backoff, so that an unreachable store does not
// delay its replacement.
func (p *progress) readyFor(location string, now time.Time) bool {
	if p.cancel != nil {
		if p.location != location {
			p.cancel()
		}
		return false
	}
	if p.location != location {
		*p = progress{location: location}
	}
	return !now.Before(p.retryAt)
}

type result struct {
	upload
	err error
}

// Run uploads until ctx is canceled.
func Run(ctx context.Context, c Cluster) {
	var uploads sync.WaitGroup
	defer uploads.Wait()
	tick := time.NewTicker(scanInterval)
	defer tick.Stop()
	byKey, running, results := map[string]*progress{}, map[string]int{}, make(chan result)
	var settled *state.State // the last state that needed no upload
	var nextPlanAt time.Time
	var final finalSaves
	sweeps := sweeper{stale: map[series]bool{}, failed: map[series]bool{}}
	for {
		select {
		case <-ctx.Done():
			return
		case r := <-results:
			p := byKey[r.key]
			running[p.location]--
			p.cancel()
			p.cancel = nil
			sweeps.finish(r.upload, r.err)
			if r.version.Managed != nil {
				settled = nil
			}
			if r.err == nil {
				delete(byKey, r.key)
			} else {
				p.retryAt = time.Now().Add(backoff.Delay(minRetryDelay, maxRetryDelay, p.failures))
				p.failures++
			}
			continue
		case <-tick.C:
		}
		st := c.State()
		if settled != nil && st.SameCheckpoints(settled) && st.SameInputs(settled) && st.SameQueues(settled) &&
			st.SameVolumes(settled) && st.StateVersion() == settled.StateVersion() {
			continue
		}
		if time.Now().Before(nextPlanAt) {
			continue
		}
		start := time.Now()
		plan := planUploads(st, final)
		nextPlanAt = time.Now().Add(planIdleFactor * time.Since(start))
		final = plan.final
		sweeps.addSweeps(plan)
		if settled = nil; len(plan.due) == 0 && !plan.waiting {
			settled = st
		}
		forgetFinished(byKey, plan.due)
		for _, u := range plan.due {
			if byKey[u.key] == nil {
				byKey[u.key] = &progress{}
			}
			p, location := byKey[u.key], u.version.Location
			if !p.readyFor(location, time.Now()) || running[location] >= maxUploadsPerStore {
				continue
			}
			uploadCtx, cancel := context.WithCancel(ctx)
			p.cancel = cancel
			running[location]++
			try := p.failures
			sweeps.start(u)
			uploads.Go(func() {
				err := c.run(uploadCtx, u, try)
				select {
				case results <- result{u, err}:
				case <-ctx.Done():
				}
			})
		}
	}
}

// forgetFinished removes the keys that need no upload any more.
func forgetFinished(byKey map[string]*progress, due []upload) {
	isDue := make(map[string]bool, len(due))
	for _, u := range due {
		isDue[u.key] = true
	}
	maps.DeleteFunc(byKey, func(key string, p *progress) bool { return p.cancel == nil && !isDue[key] })
}

// run runs an upload or a sweep. try selects other nodes for a retry.
func (c Cluster) run(ctx context.Context, u upload, try int) error {
	if u.sweep != nil {
		err := c.callHolder(u, 0, try, func(agent pb.AgentServiceClient) error { return c.runSweep(ctx, u, agent) })
		if err != nil && ctx.Err() == nil {
			c.Log.Warn("failed to compare a store with the state", "of", u.version.Artifact, "store", u.version.Location, "error", err)
		}
		return err
	}
	if u.version.Managed != nil && u.lastError == "" { // the history of a volume keeps the version from now on
		if err := c.record(ctx, &pb.RecordUpload{Version: u.version, Started: true}); err != nil {
			return err
		}
	}
	return c.uploadAndRecord(ctx, u, try)
}

// uploadAndRecord runs an upload, and records the result unless the state has the same error already.
func (c Cluster) uploadAndRecord(ctx context.Context, u upload, try int) error {
	err := c.upload(ctx, u, try)
	record := &pb.RecordUpload{Version: u.version}
	if err != nil {
		if ctx.Err() != nil || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND { // a newer checkpoint has replaced the content
			return err
		}
		c.Log.Warn("failed to upload to a store", "of", u.key, "store", u.version.Location, "error", err)
		if record.Error = fmt.Sprintf("cannot upload to the store %s: %v", u.version.Location, err); record.Error == u.lastError {
			return err
		}
	}
	return errors.Join(err, c.record(ctx, record))
}

func (c Cluster) record(ctx context.Context, record *pb.RecordUpload) error {
	results, err := c.Propose(ctx, &pb.Command{Op: &pb.Command_RecordUpload{RecordUpload: record}})
	if err != nil {
		return err
	}
	return fault.Of(results[0].Fault)
}

// callHolder makes a call to one of the nodes that have a part of u.
func (c Cluster) callHolder(u upload, part, try int, call func(pb.AgentServiceClient) error) error {
	node := u.holders[part][(part+try)%len(u.holders[part])]
	agent, err := c.Agent(node)
	if err == nil {
		err = fault.Crossed(call(agent), false)
	}
	if err != nil {
		return fmt.Errorf("node %s: %w", node.Name, err)
	}
	return nil
}

// upload uploads all parts at once and then commits the version. try selects other nodes for a retry.
func (c Cluster) upload(ctx context.Context, u upload, try int) error {
	if u.denied {
		return errors.New("the job's own store requires an owner who is a cluster operator")
	}
	callHolder := func(part int, call func(pb.AgentServiceClient) error) error { return c.callHolder(u, part, try, call) }
	object := proto.CloneOf(u.version)
	object.TimeMs = objectTimeMS(u.version)
	object.Order = nil
	header := proto.CloneOf(object)
	header.Parts = nil
	parts, partsCtx := errgroup.WithContext(ctx)
	for i, p := range u.version.Parts {
		req := &pb.UploadPartRequest{Version: proto.CloneOf(header)}
		req.Version.Parts = []*pb.StoredPart{p}
		parts.Go(func() error {
			return callHolder(i, func(agent pb.AgentServiceClient) error { _, err := agent.UploadPart(partsCtx, req); return err })
		})
	}
	if err := parts.Wait(); err != nil {
		return err
	}
	return callHolder(0, func(agent pb.AgentServiceClient) error {
		_, err := agent.CommitUpload(ctx, &pb.CommitUploadRequest{Version: object, Keep: u.keep})
		return err
	})
}
