package pools

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/proto/util/humanize"
)

// This file determines what keeps a host from being released.

// A release is overdue if its copies take longer than copyStartTime plus the time at minCopyRate.
const (
	copyStartTime = 30 * time.Second
	minCopyRate   = 50 << 20 // bytes per second
)

// obstacles is what keeps a host from being released.
type obstacles struct {
	loss *pb.RemovalLoss
	// overdue is true if the pool has drained the node, and its data should have been copied by now.
	overdue bool
}

func findObstacles(content *state.ContentIndex, n *pb.Node, servers []*pb.ServerStatus, nowMS int64) obstacles {
	o := obstacles{loss: content.RemovalLoss(n)}
	o.loss.Servers = content.State().ServersOnHost(n, servers)
	if isGone(n, nowMS) {
		o.loss.OrphanedTasks = 0
	} else {
		o.loss.LogsUnchecked = state.HasUncheckedLogs(n) // the node may be reconnecting
	}
	if n.Drain.GetForPool() {
		bytes := o.loss.Content.GetSizeBytes() + o.loss.StoredContent.GetSizeBytes()
		o.overdue = nowMS >= n.Drain.SinceMs+copyStartTime.Milliseconds()+bytes/minCopyRate*1000
	}
	return o
}

func (o obstacles) hasWork() bool { return o.loss.Tasks+o.loss.OrphanedTasks > 0 }

func (o obstacles) hasDataToMove() bool {
	return len(removal.DescribeMovingData(o.loss)) > 0
}

// needOperator reports whether the release would lose something that no drain moves.
func (o obstacles) needOperator() bool {
	return len(removal.DescribeStayingData(o.loss)) > 0 || len(o.loss.Servers) > 0
}

// describe lists what the release would lose, or returns "". The text has no names, because all
// users can read it.
func (o obstacles) describe() string {
	removal.RemoveNames(o.loss)
	parts := slices.Concat(removal.DescribeMovingData(o.loss), removal.DescribeStayingData(o.loss))
	if len(o.loss.Servers) > 0 {
		parts = append(parts, "the server "+strings.Join(o.loss.Servers, ", "))
	}
	return strings.Join(parts, "; ")
}

// allowRelease reports whether the host can be deleted. If another node stays, content that is in a
// store still gets time to reach that node, because jobs read artifacts only from nodes.
func (o obstacles) allowRelease(hasTarget bool) bool {
	awaitsCopy := o.loss.StoredContent != nil && hasTarget && !o.overdue
	return !o.hasWork() && o.describe() == "" && !awaitsCopy
}

// blockRelease reports whether the release needs an operator, or is overdue.
func (o obstacles) blockRelease() bool {
	return !o.hasWork() && (o.needOperator() || o.overdue && o.describe() != "")
}

// DescribeBlockedReleases names the hosts that a pool pays for only to protect data, or returns "".
func DescribeBlockedReleases(st *state.State, p *pb.Pool, servers []*pb.ServerStatus, nowMS int64) string {
	var first *pb.Node
	var loss string
	hosts, gpus := 0, 0
	content := state.NewContentIndex(st)
	for _, n := range poolNodes(st, p) {
		if !n.Drain.GetForPool() {
			continue
		}
		o := findObstacles(content, n, servers, nowMS)
		if !o.blockRelease() {
			continue
		}
		hosts++
		gpus += removal.CountWorkingGPUs(n)
		if first == nil || n.Drain.SinceMs < first.Drain.SinceMs {
			first = n
			loss = o.describe()
		}
	}
	if first == nil {
		return ""
	}
	return fmt.Sprintf("keeps %s with %s for %s, because the release of %s would lose %s; to see how to release the host, run: llmos nodes %s",
		humanize.Plural(hosts, "unused host"), humanize.Plural(gpus, "GPU"), formatTimeLeft(nowMS, first.Drain.SinceMs), first.PoolHost, loss, first.Name)
}
