package clustercmd

import (
	"fmt"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// multiTeamMark follows a value that comes from the setting security.multi_team.
const multiTeamMark = "*"

func showQueues(a *clibase.App, views []*pb.QueueView, omitShares bool) {
	a.PrintTable(QueueTable(views, omitShares))
	if slices.ContainsFunc(views, func(v *pb.QueueView) bool {
		return isPriorityMaxByDefault(v.Effective) || isIsolatedByDefault(v.Effective)
	}) {
		a.Printf("%s from the setting security.multi_team\n", multiTeamMark)
	}
}

func isPriorityMaxByDefault(r *pb.EffectiveQueueRules) bool {
	return r.GetPriorityMax() > 0 && r.PriorityMaxFrom == ""
}

func isIsolatedByDefault(r *pb.EffectiveQueueRules) bool {
	return r.GetIsolated() && r.IsolatedFrom == ""
}

func isRestrictedQueue(v *pb.QueueView) bool {
	r := v.Effective
	return r.GetPriorityMax() > 0 || r.GetIsolated() || r.GetNetwork() > pb.NetworkReach_NETWORK_REACH_ALL
}

// queueRuleCells returns the cells for a queue's priority limit, isolation and network policy.
func queueRuleCells(r *pb.EffectiveQueueRules) []clibase.TableCell {
	priority, isolated := "-", "no"
	if r.GetPriorityMax() > 0 {
		priority = fmt.Sprint(r.PriorityMax)
	}
	if isPriorityMaxByDefault(r) {
		priority += multiTeamMark
	}
	if r.GetIsolated() {
		isolated = "yes"
	}
	if isIsolatedByDefault(r) {
		isolated += multiTeamMark
	}
	return []clibase.TableCell{clibase.PlainCell(priority), clibase.PlainCell(isolated),
		clibase.PlainCell(clibase.EnumDisplayName(r.GetNetwork().String(), "NETWORK_REACH_"))}
}

// QueueTable returns the queue tree as a table, with children indented below the parent. omitShares
// hides the values that only the leader computes.
func QueueTable(views []*pb.QueueView, omitShares bool) *clibase.Table {
	t := &clibase.Table{Header: []string{"QUEUE", "WEIGHT", "SHARE", "FAIR", "RUNNING", "PENDING", "PAST", "QUOTA"},
		RightAligned: map[int]bool{1: true, 2: true, 3: true, 4: true, 5: true, 6: true}}
	const rulesColumn = 7
	restricted := slices.ContainsFunc(views, isRestrictedQueue)
	if restricted {
		t.Header = slices.Insert(t.Header, rulesColumn, "MAX-PRIORITY", "ISOLATED", "NETWORK")
	}
	sorted := slices.SortedStableFunc(slices.Values(views), func(a, b *pb.QueueView) int {
		return slices.Compare(strings.Split(a.GetQueue().GetName(), "/"), strings.Split(b.GetQueue().GetName(), "/"))
	})
	for _, v := range sorted {
		q := v.GetQueue()
		path := strings.Split(q.GetName(), "/")
		share, fair, past := formatPercent(v.Share), formatPercent(v.FairShare), formatHours(v.PastUsage)
		if omitShares {
			share, fair, past = "-", "-", "-"
		}
		row := []clibase.TableCell{clibase.PlainCell(strings.Repeat("  ", len(path)-1) + path[len(path)-1]), clibase.PlainCell(fmt.Sprint(q.GetWeight())), clibase.PlainCell(share), clibase.PlainCell(fair),
			clibase.PlainCell(formatCountWithLimit(v.Running, q.GetRunningMax())), clibase.PlainCell(formatCountWithLimit(v.Pending, q.GetPendingMax())), clibase.PlainCell(past), clibase.PlainCell(formatQueueQuota(v, omitShares))}
		if restricted {
			row = slices.Insert(row, rulesColumn, queueRuleCells(v.Effective)...)
		}
		t.AddRow(row...)
	}
	return t
}

// formatCountWithLimit formats n and a nonzero limit, such as "3/20".
func formatCountWithLimit(n, limit int32) string {
	if limit == 0 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%d/%d", n, limit)
}

func formatPercent(share float64) string { return fmt.Sprintf("%.0f%%", 100*share) }

// formatHours formats hours with about three significant digits.
func formatHours(hours float64) string {
	switch {
	case hours <= 0:
		return "-"
	case hours < 0.1:
		return "<0.1"
	case hours < 100:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", hours), ".0")
	}
	return fmt.Sprintf("%.0f", hours)
}

// formatQueueQuota formats a queue's usage and quota for each resource, such as "gpu 12/16, memory
// 1Ti/2Ti". The text ends with the queue's own rate limit and idle GPU policy.
func formatQueueQuota(v *pb.QueueView, omitShares bool) string {
	var parts []string
	if v.GetQueue().GetHeld() {
		parts = append(parts, "held")
	}
	for _, l := range v.GetQueue().GetLimits() {
		used := int64(0)
		for _, u := range v.Used {
			if u.GetResource() == l.GetResource() {
				used = u.GetNominal()
			}
		}
		text := l.GetResource() + " "
		if !omitShares {
			text += jobspec.FormatQuota(l.GetResource(), used) + "/"
		}
		text += jobspec.FormatQuota(l.GetResource(), l.GetNominal())
		if l.GetBorrow() >= 0 {
			text += " (can borrow " + formatBorrowLimit(l.GetResource(), l.GetBorrow()) + ")"
		}
		parts = append(parts, text)
	}
	if l := v.GetQueue().GetRequests(); l.GetRequestsPerMin()+l.GetTokensPerMin() > 0 {
		parts = append(parts, clibase.FormatRateLimit(l))
	}
	idle := v.GetQueue().GetIdleGpus()
	if ms := idle.GetWarnAfterMs(); ms > 0 {
		parts = append(parts, "warns after "+jobspec.FormatDuration(ms)+" of idle GPUs")
	}
	if ms := idle.GetStopAfterMs(); ms > 0 {
		parts = append(parts, "stops after "+jobspec.FormatDuration(ms)+" of idle GPUs")
	}
	if len(parts) == 0 {
		return "-"
	}
	return strings.Join(parts, ", ")
}

func formatBorrowLimit(resource string, amount int64) string {
	if amount == 0 {
		return "none"
	}
	return "up to " + jobspec.FormatQuota(resource, amount)
}
