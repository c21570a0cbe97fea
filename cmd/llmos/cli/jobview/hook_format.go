package jobview

import (
	"fmt"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// FormatHookStatus returns the lines of `llmos status` about failing hooks. h may be nil.
func FormatHookStatus(h *pb.HookStatus) (lines []string) {
	for _, n := range h.GetNodes() {
		lines = append(lines, FormatHookFailure(n.Name, n.Drained, n.Failure))
	}
	if more := int(h.GetFailing()) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf("hooks also fail on %s; to list all nodes, run: llmos nodes", humanize.Plural(more, "other node")))
	}
	var overHealthLimit, overJobLimit bool
	for _, n := range h.GetNodes() {
		if n.Failure.GetOverLimit() {
			overJobLimit = true
		} else if !n.Drained {
			overHealthLimit = true
		}
	}
	if overHealthLimit {
		lines = append(lines, fmt.Sprintf("health checks may drain at most %s, which leaves %s in service; to raise the limit, run: llmos config set health.max_drained=PERCENT",
			humanize.Plural(int(h.DrainLimit), "node"), humanize.Plural(int(h.OverLimit), "failing node")))
	}
	if overJobLimit {
		lines = append(lines, fmt.Sprintf("the prolog and epilog of one job may drain at most %s, and the job is held if it keeps failing; to see the pending jobs, run: llmos ps",
			humanize.Plural(max(int(h.DrainLimit), 1), "node")))
	}
	return lines
}

// FormatHookFailure describes the failure of a node's hook.
func FormatHookFailure(node string, drained bool, f *pb.HookFailure) string {
	if drained {
		return node + " is drained: " + clibase.SanitizeLine(f.GetMessage())
	}
	if f.GetOverLimit() {
		return node + " still accepts tasks, because the same job has failed before: " + clibase.SanitizeLine(f.GetMessage())
	}
	return node + " is over the drain limit and still accepts tasks: " + clibase.SanitizeLine(f.GetMessage())
}
