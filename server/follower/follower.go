// Package follower runs on the leader, and offers new checkpoints and artifact versions to the services whose
// weights follow them. A node first extracts the model files of a checkpoint, so that the optimizer's state
// does not travel to the replicas. Every step is idempotent, so a new leader repeats an unfinished offer.
package follower

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime/pprof"
	"sync"
	"time"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	idleScanInterval = 500 * time.Millisecond // while no service follows anything
	scanInterval     = 20 * time.Millisecond
	extractTimeout   = 30 * time.Minute
	minRetryDelay    = 250 * time.Millisecond
	maxRetryDelay    = 30 * time.Second
	// maxRetriesForRun covers about a minute. A job holds GPUs while it waits for its service.
	maxRetriesForRun = 8
)

// Cluster is the leader's access to the cluster.
type Cluster struct {
	State   func() *state.State
	Now     func() time.Time // the cluster's time
	Agent   func(*pb.Node) (pb.AgentServiceClient, error)
	Propose func(context.Context, ...*pb.Command) ([]*pb.Result, error)
	Log     *slog.Logger
	// ScanInterval is the time between two checks of a service. Zero selects the default.
	ScanInterval time.Duration
}

// Run makes offers until ctx is canceled. Each service has its own goroutine.
func Run(ctx context.Context, c Cluster) {
	var work sync.WaitGroup
	defer work.Wait()
	var followed sync.Map // set of service IDs
	for ctxtime.Sleep(ctx, idleScanInterval) == nil {
		for service := range c.State().Services() {
			if !follows(service) {
				continue
			}
			if _, known := followed.LoadOrStore(service.Id, true); !known {
				work.Go(func() {
					defer followed.Delete(service.Id)
					pprof.Do(ctx, pprof.Labels("service", service.Id), func(ctx context.Context) { c.follow(ctx, service.Id) })
				})
			}
		}
	}
}

func follows(service *pb.Job) bool {
	return service.GetState() == pb.JobState_JOB_STATE_RUNNING && service.Spec.Service.GetWeights() != nil && service.Serving.GetWeights() != nil
}

// follow makes the offers for one service until the service stops following.
func (c Cluster) follow(ctx context.Context, id string) {
	var seen *state.State
	var seenAt time.Time
	for failures := 0; ctxtime.Sleep(ctx, cmp.Or(c.ScanInterval, scanInterval)) == nil; {
		st := c.State()
		if st == seen && time.Since(seenAt) < idleScanInterval {
			continue
		}
		seen, seenAt = st, time.Now()
		service := st.Job(id)
		if !follows(service) {
			return
		}
		next := findCandidate(st, service, c.Now().UnixMilli())
		if next == nil {
			continue
		}
		err := c.offer(ctx, service, next, failures)
		if err == nil || ctx.Err() != nil {
			failures = 0
			continue
		}
		c.Log.Warn("failed to offer weights to a service", "service", id, "version", next.offer.Number, "error", err)
		_ = ctxtime.Sleep(ctx, backoff.Delay(minRetryDelay, maxRetryDelay, failures))
		failures++
	}
}

// offer extracts the weights if necessary, and proposes the offer. try selects another node for a retry.
func (c Cluster) offer(ctx context.Context, service *pb.Job, next *candidate, try int) error {
	if next.checkpoint != nil {
		node := next.holders[try%len(next.holders)]
		switch err := c.extract(ctx, next, node); {
		case err == nil:
		case try < maxRetriesForRun || state.RunOwnerID(service) == "":
			return err
		default:
			next.offer.Problem = fmt.Sprintf("node %s cannot read the checkpoint: %v", node.Name, err)
		}
	}
	results, err := c.Propose(ctx, &pb.Command{Op: &pb.Command_ChangeWeights{ChangeWeights: &pb.ChangeWeights{JobId: service.Id, Serial: service.Serving.Weights.Serial, Offer: next.offer}}})
	if err != nil {
		return err
	}
	return fault.Of(results[0].Fault)
}

// extract makes node extract the weights of a checkpoint, and completes the offer.
func (c Cluster) extract(ctx context.Context, next *candidate, node *pb.Node) error {
	agent, err := c.Agent(node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, extractTimeout)
	defer cancel()
	resp, err := agent.ExtractWeights(ctx, next.request)
	if err != nil {
		return fault.Crossed(err, false)
	}
	if next.offer.Problem, next.offer.Content = resp.Problem, resp.Content; resp.Content != nil {
		resp.Content.JobId, resp.Content.NodeIds = next.checkpoint.JobId, []string{node.Id}
	}
	return nil
}
