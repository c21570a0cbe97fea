package jobview

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const securityCheckHint = "an administrator can see the fix with: llmos security check"

// formatSandboxProblems summarizes the number of nodes with each sandbox problem in one line. It
// returns "" if there are no problems.
func formatSandboxProblems(counts map[string]int32, multiUser bool) string {
	var total int32
	var reasons []string
	for _, reason := range slices.Sorted(maps.Keys(counts)) {
		total += counts[reason]
		if len(counts) > 1 {
			reason = fmt.Sprintf("%d: %s", counts[reason], reason)
		}
		reasons = append(reasons, clibase.SanitizeLine(reason))
	}
	if total == 0 {
		return ""
	}
	hint := securityCheckHint
	if !multiUser {
		hint = "before you add users, run: llmos security check"
	}
	return fmt.Sprintf("%s without a full sandbox (%s); %s", humanize.Plural(total, "node"), strings.Join(reasons, "; "), hint)
}

// SandboxSummary returns the colored line about nodes without a sandbox, or "". The line is faint on a
// single-user cluster, where a sandbox matters little.
func SandboxSummary(a *clibase.App, counts map[string]int32, multiUser bool) string {
	text := formatSandboxProblems(counts, multiUser)
	switch {
	case text == "":
		return ""
	case multiUser:
		return a.StdoutColorizer().Colorize(clibase.ColorYellow, text)
	}
	return a.StdoutColorizer().Colorize(clibase.StyleFaint, text)
}

// CountSandboxProblems returns the number of nodes for each problem with the sandbox.
func CountSandboxProblems(nodes []*pb.NodeView) map[string]int32 {
	counts := map[string]int32{}
	for _, n := range nodes {
		if n.SandboxProblem != "" {
			counts[n.SandboxProblem]++
		}
	}
	return counts
}

// SandboxCell returns the table cell for a node's sandbox.
func SandboxCell(n *pb.NodeView) clibase.TableCell {
	if n.SandboxProblem == "" {
		return clibase.PlainCell("yes")
	}
	return clibase.TableCell{Text: "no: " + clibase.SanitizeLine(n.SandboxProblem), Color: clibase.ColorYellow}
}
