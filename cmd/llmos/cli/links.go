package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const (
	maxLinkMatrixNodes = 12  // larger clusters are shown as a list
	maxListedLinks     = 100 // the list starts with the slowest link
)

func linksCommand(a *app) *cobra.Command {
	var c connectionFlags
	var f outputFormat
	cmd := &cobra.Command{
		Use: "links", Short: "Show the network bandwidth between nodes", Args: requireArgCount(0, 0, "no arguments"),
		Long: `Show the network bandwidth between nodes, in bytes per second. For clusters with more than 12 nodes,
the command lists the slowest links first instead of a full matrix.

llmos measures bandwidth during regular data transfers. Idle links are measured with a short probe
about every 10 minutes. The matrix marks probe results with ~.

The scheduler prefers placements that download a job's data over fast links.`,
		Example: "  llmos links",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{Detail: true})
				if err != nil {
					return err
				}
				return a.printResult(&f, nodes, func() { showLinks(a, nodes.Nodes) })
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	return cmd
}

func showLinks(a *app, nodes []*pb.NodeView) {
	slices.SortFunc(nodes, func(x, y *pb.NodeView) int { return strings.Compare(x.GetNode().GetName(), y.GetNode().GetName()) })
	known := 0
	for _, n := range nodes {
		known += len(n.GetSample().GetLinks())
	}
	switch {
	case len(nodes) < 2:
		a.eprintf("measuring links requires at least 2 nodes, but this cluster has %s\n", humanize.Plural(len(nodes), "node"))
	case known == 0:
		a.eprintf("no links have been measured yet; the first measurements appear within a few minutes\n")
	case len(nodes) <= maxLinkMatrixNodes:
		a.printTable(linkBandwidthMatrix(nodes))
	default:
		a.printTable(slowestLinksTable(a, nodes))
	}
}

// linkBandwidthMatrix returns a table with a row per sending node and a column per receiving node.
// Links much slower than the median are colored.
func linkBandwidthMatrix(nodes []*pb.NodeView) *table {
	t := &table{header: []string{"FROM \\ TO"}, rightAligned: map[int]bool{}}
	var all []int64
	for i, n := range nodes {
		t.header = append(t.header, n.GetNode().GetName())
		t.rightAligned[i+1] = true
		for _, l := range n.GetSample().GetLinks() {
			all = append(all, l.BytesPerS)
		}
	}
	slices.Sort(all)
	median := all[len(all)/2]
	for _, from := range nodes {
		row := []tableCell{plainCell(from.GetNode().GetName())}
		for _, to := range nodes {
			row = append(row, linkBandwidthCell(from, to, median))
		}
		t.addRow(row...)
	}
	return t
}

func linkBandwidthCell(from, to *pb.NodeView, median int64) tableCell {
	if from == to {
		return tableCell{text: "·", color: styleFaint}
	}
	for _, l := range to.GetSample().GetLinks() {
		if l.NodeId == from.GetNode().GetId() {
			shown := tableCell{text: formatByteRate(l.BytesPerS)}
			if l.Probed {
				shown.text = "~" + shown.text
			}
			switch {
			case l.BytesPerS < median/4:
				shown.color = colorRed
			case l.BytesPerS < median/2:
				shown.color = colorYellow
			}
			return shown
		}
	}
	return tableCell{text: "-", color: styleFaint}
}

// slowestLinksTable returns a table of up to maxListedLinks links, slowest first.
func slowestLinksTable(a *app, nodes []*pb.NodeView) *table {
	names := map[string]string{}
	for _, n := range nodes {
		names[n.GetNode().GetId()] = n.GetNode().GetName()
	}
	type link struct {
		from, to string
		*pb.LinkSample
	}
	var all []link
	for _, n := range nodes {
		for _, l := range n.GetSample().GetLinks() {
			all = append(all, link{cmp.Or(names[l.NodeId], l.NodeId), n.GetNode().GetName(), l})
		}
	}
	slices.SortStableFunc(all, func(x, y link) int { return int(min(max(x.BytesPerS-y.BytesPerS, -1), 1)) })
	t := &table{header: []string{"FROM", "TO", "RATE", "MEASURED"}, rightAligned: map[int]bool{2: true}}
	for _, l := range all[:min(len(all), maxListedLinks)] {
		how := formatDuration(a.sinceUnixMilli(l.TimeMs)) + " ago"
		if l.Probed {
			how += " (probe)"
		}
		t.addRow(plainCell(l.from), plainCell(l.to), plainCell(formatByteRate(l.BytesPerS)+"/s"), plainCell(how))
	}
	return t
}
