package clustercmd

import (
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/proto/util/humanize"
)

// This file shows what the removal of a node would lose.

// formatRemovalLoss returns the full answer for one node, with the way to save each kind of data.
func formatRemovalLoss(n *pb.Node, loss *pb.RemovalLoss) string {
	var lines []string
	add := func(what, advice string) { lines = append(lines, "  "+clibase.SanitizeLine(what)+": "+advice) }
	if loss.Tasks > 0 {
		add(removal.DescribeWork(loss)[0], "to move them, run: llmos drain "+n.Name+" --now")
	}
	if loss.OrphanedTasks > 0 {
		add(humanize.Plural(loss.OrphanedTasks, "orphaned task"), "to list them, run: llmos resume --look")
	}
	for _, data := range removal.DescribeMovingData(loss) {
		add(data, "a drain copies this data if another node is in service and has enough disk space")
	}
	if loss.Quarantined != nil {
		add(humanize.Content(loss.Quarantined)+" in quarantine", "to list and adopt the data, run: llmos data quarantine")
	}
	if loss.UnstoredTasks > 0 {
		files := removal.DescribeStayingData(loss)
		add(files[len(files)-1], "to download the files, run: llmos pull JOB")
	}
	if len(loss.Servers) > 0 {
		add("the server "+strings.Join(loss.Servers, ", "), "the server runs on the same host")
	}
	switch {
	case len(lines) > 0 && n.PoolHost != "":
		lines = append(lines, "  to accept the loss and delete the host, run: llmos nodes rm "+n.Name+" --force")
	case len(lines) > 0:
	case n.Drain == nil:
		return n.Name + ": removing the node after a drain would lose nothing"
	default:
		return n.Name + ": removing the node would lose nothing"
	}
	return n.Name + ": removing the node now would lose:\n" + strings.Join(lines, "\n")
}

// formatStayingData returns a line about the data and the servers that no drain moves, or "".
func formatStayingData(node string, loss *pb.RemovalLoss) string {
	parts := removal.DescribeStayingData(loss)
	if servers := loss.GetServers(); len(servers) > 0 {
		parts = append(parts, "the server "+strings.Join(servers, ", "))
	}
	if len(parts) == 0 {
		return ""
	}
	return node + ": the drain does not move " + clibase.SanitizeLine(strings.Join(parts, "; "))
}
