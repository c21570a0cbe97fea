package pools

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/proto/util/humanize"
)

// This file describes pools and their hosts to users.

// minShareOfShape is the share of the configured CPUs and memory below which hosts are reported as too small.
const minShareOfShape = 0.75

// View returns a pool with the status of each host.
func View(st *state.State, p *pb.Pool, servers []*pb.ServerStatus, nowMS int64) *pb.PoolView {
	v := &pb.PoolView{Spec: proto.CloneOf(p.Spec), Removing: p.Removing, Problem: Problem(st, p, nowMS)}
	if v.Problem == "" {
		v.Problem = DescribeBlockedReleases(st, p, servers, nowMS)
	}
	v.Spec.IdleTimeoutMs, v.Spec.StartTimeoutMs = state.PoolIdleTimeoutMS(p.Spec), state.PoolStartTimeoutMS(p.Spec)
	content := state.NewContentIndex(st)
	for h := range st.PoolHosts(p.Spec.Name) {
		host := &pb.PoolHostView{Name: h.Name, NodeName: st.Node(h.NodeId).GetName()}
		host.Status, host.Detail = hostStatus(content, p, h, servers, nowMS)
		host.Detail = cmp.Or(host.Detail, h.TrialFailure)
		if own := state.PoolHostCommands(p.Spec, h).DeleteCommand; !slices.Equal(own, p.Spec.DeleteCommand) {
			host.DeleteCommand = own
		}
		v.Hosts = append(v.Hosts, host)
	}
	return v
}

func hostStatus(content *state.ContentIndex, p *pb.Pool, h *pb.PoolHost, servers []*pb.ServerStatus, nowMS int64) (status, detail string) {
	st := content.State()
	n := st.Node(h.NodeId)
	switch {
	case h.State == pb.PoolHostState_POOL_HOST_STATE_STARTING:
		return "starting", "the host is deleted unless it joins within " + formatTimeLeft(h.RequestedMs+state.PoolStartTimeoutMS(p.Spec), nowMS)
	case n == nil:
		return "deleting", describeFailure(h.Failure, nowMS)
	case isHeld(n):
		return "unavailable", "the pool keeps a drained node; to release the node, run: llmos drain " + n.Name + " --undo"
	}
	if st.LiveTaskCount(n.Id) > 0 && n.Drain == nil && len(n.Strays) == 0 {
		return "busy", ""
	}
	o := findObstacles(content, n, servers, nowMS)
	if loss := o.describe(); loss != "" {
		detail = "no other node in service has " + loss
	}
	work := strings.Join(removal.DescribeWork(o.loss), "; ")
	switch {
	case work != "" && n.Drain == nil:
		return "busy", work
	case work != "":
		return "draining", work + "; to stop the tasks, run llmos drain " + n.Name + " --now, and then llmos drain " + n.Name + " --undo"
	case n.Drain.GetForPool():
		return "draining", detail
	case !isUsable(n) || n.State != pb.NodeState_NODE_STATE_READY:
		return "unavailable", cmp.Or(detail, n.HookFailure.GetMessage(), n.Unfit, n.Departure.GetReason(), "the node is unreachable")
	}
	return "idle", detail
}

// Problem returns why a pool cannot create the hosts of its shape or delete hosts, or "".
// A failed start is reported until two start timeouts after its retry time, which covers the next attempt.
func Problem(st *state.State, p *pb.Pool, nowMS int64) string {
	if f := p.Failure; f.GetMessage() != "" && nowMS < f.RetryMs+2*state.PoolStartTimeoutMS(p.Spec) && !isRetryWorking(st, p) {
		return describeFailure(f, nowMS)
	}
	for h := range st.PoolHosts(p.Spec.Name) {
		if h.Failure != nil {
			return "host " + h.Name + " " + describeFailure(h.Failure, nowMS)
		}
	}
	for _, n := range poolNodes(st, p) {
		if mismatch := state.PoolShapeMismatch(p.Spec, n); mismatch != "" && st.PoolHost(n.PoolHost).RequestedMs >= p.ChangedMs {
			return "host " + n.PoolHost + " " + mismatch
		}
	}
	if n := p.Sample; n != nil && min(float64(n.MemoryBytes+n.MemoryKeptBytes)/float64(p.Spec.MemoryBytes), float64(n.CpuMilli)/float64(p.Spec.CpuMilli)) < minShareOfShape {
		return fmt.Sprintf("the hosts have %g CPU cores and %s of memory, which is less than the pool's shape", float64(n.CpuMilli)/1000, humanize.Bytes(n.MemoryBytes+n.MemoryKeptBytes))
	}
	return ""
}

// isRetryWorking reports whether a host that was requested after a pool's failure runs a task. The
// failure remains in the state until that host has passed its trial.
func isRetryWorking(st *state.State, p *pb.Pool) bool {
	return slices.ContainsFunc(poolNodes(st, p), func(n *pb.Node) bool {
		return st.PoolHost(n.PoolHost).RequestedMs >= p.Failure.RetryMs && n.State == pb.NodeState_NODE_STATE_READY && hasRunningTask(st, n)
	})
}

func describeFailure(f *pb.PoolFailure, nowMS int64) string {
	if f.GetRetryMs() <= nowMS {
		return f.GetMessage()
	}
	return f.Message + "; next attempt in " + formatTimeLeft(f.RetryMs, nowMS)
}

func formatTimeLeft(untilMS, nowMS int64) string {
	return (time.Duration(max(untilMS-nowMS+999, 0)/1000) * time.Second).String()
}
