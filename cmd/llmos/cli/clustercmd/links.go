package clustercmd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const (
	maxLinkMatrixNodes = 12  // larger clusters are shown as a list
	maxListedLinks     = 100 // the list starts with the slowest link
)

// LinksCommand returns the command llmos links.
func LinksCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "links", Short: "Show the network bandwidth between nodes", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Show the network bandwidth between nodes, in bytes per second. For clusters with more than 12 nodes,
the command lists the slowest links first instead of a full matrix.

llmos measures bandwidth during regular data transfers. Idle links are measured with a short probe
about every 10 minutes. The matrix marks probe results with ~.

The scheduler prefers placements that download a job's data over fast links.`,
		Example: "  llmos links",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{Detail: true})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, nodes, func() { showLinks(a, nodes.Nodes) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

func showLinks(a *clibase.App, nodes []*pb.NodeView) {
	slices.SortFunc(nodes, func(x, y *pb.NodeView) int { return strings.Compare(x.GetNode().GetName(), y.GetNode().GetName()) })
	known := 0
	for _, n := range nodes {
		known += len(n.GetSample().GetLinks())
	}
	switch {
	case len(nodes) < 2:
		a.Eprintf("measuring links requires at least 2 nodes, but this cluster has %s\n", humanize.Plural(len(nodes), "node"))
	case known == 0:
		a.Eprintf("no links have been measured yet; the first measurements appear within a few minutes\n")
	case len(nodes) <= maxLinkMatrixNodes:
		a.PrintTable(linkBandwidthMatrix(nodes))
	default:
		a.PrintTable(slowestLinksTable(a, nodes))
	}
}

// linkBandwidthMatrix returns a table with a row per sending node and a column per receiving node.
// Links much slower than the median are colored.
func linkBandwidthMatrix(nodes []*pb.NodeView) *clibase.Table {
	t := &clibase.Table{Header: []string{"FROM \\ TO"}, RightAligned: map[int]bool{}}
	var all []int64
	for i, n := range nodes {
		t.Header = append(t.Header, n.GetNode().GetName())
		t.RightAligned[i+1] = true
		for _, l := range n.GetSample().GetLinks() {
			all = append(all, l.BytesPerS)
		}
	}
	slices.Sort(all)
	median := all[len(all)/2]
	for _, from := range nodes {
		row := []clibase.TableCell{clibase.PlainCell(from.GetNode().GetName())}
		for _, to := range nodes {
			row = append(row, linkBandwidthCell(from, to, median))
		}
		t.AddRow(row...)
	}
	return t
}

func linkBandwidthCell(from, to *pb.NodeView, median int64) clibase.TableCell {
	if from == to {
		return clibase.TableCell{Text: "·", Color: clibase.StyleFaint}
	}
	for _, l := range to.GetSample().GetLinks() {
		if l.NodeId == from.GetNode().GetId() {
			shown := clibase.TableCell{Text: clibase.FormatByteRate(l.BytesPerS)}
			if l.Probed {
				shown.Text = "~" + shown.Text
			}
			switch {
			case l.BytesPerS < median/4:
				shown.Color = clibase.ColorRed
			case l.BytesPerS < median/2:
				shown.Color = clibase.ColorYellow
			}
			return shown
		}
	}
	return clibase.TableCell{Text: "-", Color: clibase.StyleFaint}
}

// slowestLinksTable returns a table of up to maxListedLinks links, slowest first.
func slowestLinksTable(a *clibase.App, nodes []*pb.NodeView) *clibase.Table {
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
	t := &clibase.Table{Header: []string{"FROM", "TO", "RATE", "MEASURED"}, RightAligned: map[int]bool{2: true}}
	for _, l := range all[:min(len(all), maxListedLinks)] {
		how := clibase.FormatDuration(a.SinceUnixMilli(l.TimeMs)) + " ago"
		if l.Probed {
			how += " (probe)"
		}
		t.AddRow(clibase.PlainCell(l.from), clibase.PlainCell(l.to), clibase.PlainCell(clibase.FormatByteRate(l.BytesPerS)+"/s"),
			clibase.PlainCell(how))
	}
	return t
}
