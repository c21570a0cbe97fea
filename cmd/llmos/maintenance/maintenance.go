// Package maintenance runs an action on a few drained nodes at a time, for `llmos maintain`.
//
// The package keeps no state of its own. The servers record the name of the maintenance in each drain
// and on each finished node, so a run with the same name continues after an interruption. The servers
// also reject any attempt to replace or end a drain that the maintenance did not start.
package maintenance

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// maxListedNodes limits the node names in an error.
const maxListedNodes = 10

// API is the part of the cluster's API that a maintenance uses.
type API interface {
	ListNodes(context.Context, *pb.ListNodesRequest, ...grpc.CallOption) (*pb.ListNodesResponse, error)
	GetJob(context.Context, *pb.GetJobRequest, ...grpc.CallOption) (*pb.JobView, error)
	GetStatus(context.Context, *pb.GetStatusRequest, ...grpc.CallOption) (*pb.ClusterStatus, error)
	DrainNode(context.Context, *pb.DrainNodeRequest, ...grpc.CallOption) (*pb.DrainNodeResponse, error)
	RunNodeHook(context.Context, *pb.RunNodeHookRequest, ...grpc.CallOption) (*pb.RunNodeHookResponse, error)
}

// Options describes a rolling maintenance.
type Options struct {
	Name     string
	Parallel int                                   // number of nodes that are drained at a time
	Command  func(context.Context, *pb.Node) error // runs before the reboot; may be nil
	Reboot   bool
	// StopAfterMS is the value of DrainNodeRequest.stop_after_ms.
	StopAfterMS int64
	// NodeTimeout limits the time from the end of a node's last task until the node is healthy again.
	NodeTimeout time.Duration
	CallTimeout time.Duration // limits each request that does not run a hook
	// Progress receives the steps of each node. It must be safe for concurrent use.
	Progress func(node, text string)
}

// run is the state that the nodes of one maintenance share.
type run struct {
	Options
	api    API
	failed atomic.Pointer[error] // the first failure; no action starts after it

	mu      sync.Mutex
	skipped []string
}

// Run maintains the given nodes in the order of their names. After a failure, it lets the actions in
// progress finish and starts no others. It returns an error unless every node is finished.
func Run(ctx context.Context, api API, nodes []*pb.Node, o Options) error {
	r := &run{Options: o, api: api}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *pb.Node) bool { return n.LastMaintenance == o.Name && !r.ownsDrain(n) })
	if err := r.checkRebootPrograms(nodes); err != nil {
		return err
	}
	// The nodes of an interrupted run come first, so that no more than Parallel nodes are drained.
	order := func(n *pb.Node) int {
		if r.ownsDrain(n) {
			return 0
		}
		return 1
	}
	slices.SortFunc(nodes, func(x, y *pb.Node) int { return cmp.Or(order(x)-order(y), strings.Compare(x.Name, y.Name)) })
	slots := make(chan struct{}, o.Parallel)
	var work sync.WaitGroup
	for _, n := range nodes {
		if slots <- struct{}{}; r.failed.Load() != nil || ctx.Err() != nil {
			break
		}
		work.Go(func() {
			defer func() { <-slots }()
			if err := r.maintainNode(ctx, n); err != nil {
				r.failed.CompareAndSwap(nil, &err)
			}
		})
	}
	work.Wait()
	switch err := r.failed.Load(); {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return *err
	case len(r.skipped) > 0:
		slices.Sort(r.skipped)
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "maintenance %s skipped %s: %s", o.Name, humanize.Plural(len(r.skipped), "node"), humanize.TruncatedList(r.skipped, maxListedNodes)).
			Hint("run the same command again when these nodes are in service")
	}
	return nil
}

func (r *run) ownsDrain(n *pb.Node) bool { return n.GetDrain().GetMaintenance() == r.Name }

// skipReason returns why the maintenance must not take n, or "".
func (r *run) skipReason(n *pb.Node) string {
	switch d := n.Drain; {
	case r.ownsDrain(n):
	case d.GetMaintenance() != "":
		return "the node is drained by maintenance " + d.Maintenance
	case d != nil && !d.ForHook:
		return "the node was already drained"
	case n.State != pb.NodeState_NODE_STATE_READY:
		return "the node is unreachable"
	}
	return ""
}

func (r *run) skip(node, reason string) {
	r.Progress(node, "skipped: "+reason)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.skipped = append(r.skipped, node)
}

// checkRebootPrograms rejects a reboot before any node is drained.
func (r *run) checkRebootPrograms(nodes []*pb.Node) error {
	var unable []string
	for _, n := range nodes {
		if r.Reboot && !n.CanReboot && r.skipReason(n) == "" {
			unable = append(unable, n.Name)
		}
	}
	if len(unable) == 0 {
		return nil
	}
	slices.Sort(unable)
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no reboot program is configured on %s", humanize.TruncatedList(unable, maxListedNodes)).
		Hint("start the agents with --reboot-program FILE, such as /sbin/reboot")
}
