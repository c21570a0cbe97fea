package maintenance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/humanize"
)

// Delays between two looks at a node.
const (
	minPollDelay = 100 * time.Millisecond
	maxPollDelay = 3 * time.Second
)

const serversUnreachable = "the servers are unreachable"

var (
	errDrainChanged = errors.New("an operator has changed the node's drain")
	errOtherFailed  = errors.New("another node has failed")
	errNodeRemoved  = errors.New("the node was removed")
)

// maintainNode takes one node through all steps. After a failure, the node stays drained.
func (r *run) maintainNode(ctx context.Context, n *pb.Node) error {
	v, err := r.waitForTurn(ctx, n)
	if errors.Is(err, errNodeRemoved) {
		r.Progress(n.Name, "skipped: "+err.Error())
		return nil
	} else if err != nil {
		return err
	}
	if reason := r.skipReason(v.Node); reason != "" {
		r.skip(n.Name, reason)
		return nil
	}
	if err := r.drain(ctx, n, &pb.DrainNodeRequest{NodeId: n.Id, Reason: "maintenance " + r.Name, StopAfterMs: r.StopAfterMS}); err != nil {
		return err
	}
	r.Progress(n.Name, "drained")
	if err = r.runSteps(ctx, n); err == nil {
		err = r.drain(ctx, n, &pb.DrainNodeRequest{NodeId: n.Id, Undo: true})
	}
	switch {
	case err == nil:
		r.Progress(n.Name, "back in service")
		return r.checkServicesRecover(ctx, n, v.GetRemovalLoss().GetServices())
	case ctx.Err() != nil, errors.Is(err, errOtherFailed):
		r.Progress(n.Name, "stays drained until you run the same command again")
		return err
	}
	failure := error(fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "maintenance %s failed on node %s: %v", r.Name, n.Name, err).
		Hint("fix the cause, and run the same command again; to return the node to service instead, run: llmos drain %s --undo", n.Name))
	r.failed.CompareAndSwap(nil, &failure)
	r.Progress(n.Name, "failed: "+err.Error())
	if !errors.Is(err, errDrainChanged) && !errors.Is(err, errNodeRemoved) {
		if err := r.drain(ctx, n, &pb.DrainNodeRequest{NodeId: n.Id, Reason: fmt.Sprintf("maintenance %s failed: %v", r.Name, err)}); err != nil {
			r.Progress(n.Name, "cannot record the failure in the node's drain: "+err.Error())
		}
	}
	return failure
}

// waitForTurn waits until n may be drained, and returns the node's current view.
func (r *run) waitForTurn(ctx context.Context, n *pb.Node) (v *pb.NodeView, err error) {
	err = r.poll(ctx, n, func() (string, error) {
		switch v, err = r.fetchNode(ctx, n); {
		case r.failed.Load() != nil:
			return "", errOtherFailed
		case isTemporary(err):
			return serversUnreachable, nil
		case err != nil || r.skipReason(v.Node) != "":
			return "", err
		}
		return r.otherServerHost(ctx, v), nil
	})
	return v, err
}

// checkServicesRecover fails the maintenance unless the services that were on n recover in time.
func (r *run) checkServicesRecover(ctx context.Context, n *pb.Node, services []*pb.ServiceOnNode) error {
	err := r.waitForServices(ctx, n, services)
	if err == nil || ctx.Err() != nil {
		return err
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "maintenance %s stopped after node %s: %v", r.Name, n.Name, err).
		Hint("find the cause with llmos why SERVICE, and then run the same command again")
}

// runSteps waits until the drained node is idle, runs the action, and waits until the node is healthy.
func (r *run) runSteps(ctx context.Context, n *pb.Node) error {
	_, err := r.waitFor(ctx, n, func(v *pb.NodeView) string {
		if r.failed.Load() != nil {
			return ""
		}
		if work := r.remainingWork(v); work != "" {
			return work
		}
		return r.otherServerHost(ctx, v)
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, r.NodeTimeout)
	defer cancel()
	var loss *pb.RemovalLoss
	n, err = r.waitFor(ctx, n, func(v *pb.NodeView) string {
		loss = v.GetRemovalLoss()
		switch {
		case r.failed.Load() != nil:
			return ""
		case v.Node.State != pb.NodeState_NODE_STATE_READY:
			return "the node is unreachable"
		case (v.ToCopy != nil || loss.GetContent() != nil) && r.hasCopyTarget(ctx, false):
			return "the node's checkpoints and artifacts are being copied"
		case loss.GetLogsUnchecked() || loss.GetLogs() > 0 && r.hasCopyTarget(ctx, true):
			return "the node's logs are being copied"
		}
		if other := r.otherServerHost(ctx, v); other != "" {
			return other
		}
		return r.otherServerProblem(ctx, loss.GetServers())
	})
	if err != nil {
		return err
	}
	if r.failed.Load() != nil {
		return errOtherFailed
	}
	if data := removal.Describe(loss); data != "" {
		r.Progress(n.Name, "warning: the action must keep the node's disk, because no other node in service has "+data)
	}
	if r.Command != nil {
		r.Progress(n.Name, "running the command")
		if err := r.Command(ctx, n); err != nil && ctx.Err() != nil {
			return fmt.Errorf("the command did not finish within %s", r.NodeTimeout)
		} else if err != nil {
			return fmt.Errorf("the command failed: %w", err)
		}
	}
	if r.Reboot {
		if err := r.reboot(ctx, n); err != nil {
			return err
		}
	}
	_, err = r.waitFor(ctx, n, func(v *pb.NodeView) string {
		if problem := r.healthProblem(ctx, n, v.Node); problem != "" {
			return problem
		}
		return r.ownServerProblem(ctx, loss.GetServers())
	})
	return err
}

// remainingWork describes the tasks that still run on a drained node, or returns "".
func (r *run) remainingWork(v *pb.NodeView) string {
	loss := v.GetRemovalLoss()
	switch {
	case len(loss.GetServices()) > 0 && r.StopAfterMS == 0:
		return removal.DescribeWork(loss)[0] + "; to see why a replica has not moved, run: llmos why SERVICE; to set a deadline, add --stop-after"
	case v.Tasks > 0:
		return humanize.Plural(int(v.Tasks), "task") + " still running"
	case loss.GetOrphanedTasks() > 0:
		return humanize.Plural(loss.OrphanedTasks, "orphaned task") + " still running; to list them, run: llmos resume --look"
	}
	return ""
}

// reboot runs the node's reboot program, and waits for a new boot ID.
func (r *run) reboot(ctx context.Context, n *pb.Node) error {
	n, err := r.waitFor(ctx, n, func(v *pb.NodeView) string { // the command may have restarted the agent
		if v.Node.State != pb.NodeState_NODE_STATE_READY {
			return "the node is unreachable"
		}
		return ""
	})
	if err != nil {
		return err
	}
	r.Progress(n.Name, "rebooting")
	resp, err := r.api.RunNodeHook(ctx, &pb.RunNodeHookRequest{NodeId: n.Id, Hook: pb.Hook_HOOK_REBOOT, BootId: n.BootId})
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNKNOWN { // a host can go down before it responds
		return err
	}
	if f := resp.GetFailure(); f != nil {
		return errors.New(f.Message)
	}
	_, err = r.waitFor(ctx, n, func(v *pb.NodeView) string {
		if v.Node.BootId == n.BootId {
			return "the node has not rebooted yet"
		}
		return ""
	})
	return err
}

// healthProblem returns why n cannot return to service yet, or "". before is the node before the action.
func (r *run) healthProblem(ctx context.Context, before, n *pb.Node) string {
	expectedGPUs := max(removal.CountWorkingGPUs(before), int(n.Drain.GetWorkingGpus()))
	switch {
	case n.State != pb.NodeState_NODE_STATE_READY:
		return "the node is unreachable"
	case n.Departure != nil:
		return "the host is shutting down"
	case n.Unfit != "":
		return n.Unfit
	case removal.CountWorkingGPUs(n) < expectedGPUs:
		return fmt.Sprintf("the node has %s, but had %d", humanize.Plural(removal.CountWorkingGPUs(n), "working GPU"), expectedGPUs)
	}
	resp, err := r.api.RunNodeHook(ctx, &pb.RunNodeHookRequest{NodeId: n.Id, Hook: pb.Hook_HOOK_HEALTH_CHECK})
	switch {
	case err != nil:
		return "the health check did not run: " + err.Error()
	case resp.Failure != nil:
		return resp.Failure.Message
	case n.HookFailure != nil:
		return "the servers have not recorded the passed health check yet"
	}
	return ""
}

// waitFor polls a node until obstacle returns "", and returns the node's latest record. It fails if the
// maintenance no longer owns the node's drain.
func (r *run) waitFor(ctx context.Context, n *pb.Node, obstacle func(*pb.NodeView) string) (*pb.Node, error) {
	var latest *pb.Node
	err := r.poll(ctx, n, func() (string, error) {
		v, err := r.fetchNode(ctx, n)
		switch {
		case isTemporary(err):
			return serversUnreachable, nil
		case err != nil:
			return "", err
		case !r.ownsDrain(v.Node):
			return "", errDrainChanged
		}
		latest = v.Node
		return obstacle(v), nil
	})
	return latest, err
}

// poll calls obstacle until it returns "" or an error, and reports each new obstacle for the node n.
func (r *run) poll(ctx context.Context, n *pb.Node, obstacle func() (string, error)) error {
	last := "the servers have not responded"
	for polls := 0; ; polls++ {
		reason, err := obstacle()
		if reason == "" || err != nil {
			return err
		}
		if ctx.Err() == nil && reason != last {
			last = reason
			r.Progress(n.Name, "waiting: "+reason)
		}
		if ctxtime.Sleep(ctx, backoff.Delay(minPollDelay, maxPollDelay, polls/2)) != nil {
			return fmt.Errorf("timed out after %s: %s", r.NodeTimeout, last)
		}
	}
}

func isTemporary(err error) bool {
	kind := fault.Kind(err)
	return err != nil && (kind == pb.ErrorKind_ERROR_KIND_UNAVAILABLE || kind == pb.ErrorKind_ERROR_KIND_TIMEOUT || kind == pb.ErrorKind_ERROR_KIND_UNKNOWN)
}

func (r *run) fetchNode(ctx context.Context, n *pb.Node) (*pb.NodeView, error) {
	ctx, cancel := context.WithTimeout(ctx, r.CallTimeout)
	defer cancel()
	resp, err := r.api.ListNodes(ctx, &pb.ListNodesRequest{Node: n.Id})
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return nil, err
	}
	for _, v := range resp.GetNodes() {
		if v.GetNode().GetId() == n.Id {
			return v, nil
		}
	}
	return nil, errNodeRemoved
}

// hasCopyTarget reports whether any node can receive a drained node's data. With anyQueue, a node that
// is limited to queues does not count. It returns true if the answer is unknown.
func (r *run) hasCopyTarget(ctx context.Context, anyQueue bool) bool {
	nodes, err := r.fetchNodes(ctx)
	return err != nil || slices.ContainsFunc(nodes, func(v *pb.NodeView) bool {
		return v.Node.State == pb.NodeState_NODE_STATE_READY && v.Node.Drain == nil && (!anyQueue || len(v.Node.Queues) == 0)
	})
}

func (r *run) fetchNodes(ctx context.Context) ([]*pb.NodeView, error) {
	ctx, cancel := context.WithTimeout(ctx, r.CallTimeout)
	defer cancel()
	resp, err := r.api.ListNodes(ctx, &pb.ListNodesRequest{})
	return resp.GetNodes(), err
}

func (r *run) drain(ctx context.Context, n *pb.Node, req *pb.DrainNodeRequest) error {
	ctx, cancel := context.WithTimeout(ctx, r.CallTimeout)
	defer cancel()
	req.Maintenance = r.Name
	resp, err := r.api.DrainNode(ctx, req)
	for _, warning := range resp.GetWarnings() {
		r.Progress(n.Name, "warning: "+warning)
	}
	return err
}
