package datacmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// TransfersCommand returns the command llmos transfers.
func TransfersCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "transfers", Short: "List active data transfers between nodes", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `List the checkpoints and artifacts that nodes are currently copying from each other. Each row shows
a transfer's source and destination nodes, progress and speed.

The WIRE column shows the bytes sent over the network as a percentage of the original size. The WHY
column explains the choice of compression.

If a task is waiting for a checkpoint or an artifact, that transfer takes priority over background
transfers.`,
		Example: "  llmos transfers",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				list, err := s.ListTransfers(ctx, &pb.ListTransfersRequest{})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, list, func() { showTransfers(a, list) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

func showTransfers(a *clibase.App, list *pb.ListTransfersResponse) {
	if len(list.Transfers) == 0 {
		a.Eprintf("no active transfers between nodes\n")
		return
	}
	a.PrintTable(transferTable(list))
}

func transferTable(list *pb.ListTransfersResponse) *clibase.Table {
	t := &clibase.Table{Header: []string{"CONTENT", "TO", "FROM", "DONE", "SIZE", "RATE", "WIRE", "LEFT", "WHY"}, RightAligned: map[int]bool{4: true, 5: true, 6: true, 7: true}}
	for _, v := range list.Transfers {
		one := v.Transfer
		what := one.Name
		if what == "" {
			what = fmt.Sprintf("%.12x", one.ContentSha256)
		}
		done, size, wire, from := "-", "-", "-", strings.Join(v.SourceNames, ", ")
		if one.SizeBytes > 0 {
			size = humanize.CompactBytes(one.SizeBytes)
			done = fmt.Sprintf("%s %d%%", clibase.RenderGauge(one.DoneBytes, one.SizeBytes), 100*one.DoneBytes/one.SizeBytes)
		}
		if one.MovedBytes > 0 {
			wire = fmt.Sprintf("%d%%", 100*one.WireBytes/one.MovedBytes)
		}
		if from == "" {
			from = "-"
		}
		why := one.Reason
		if one.Background {
			why = strings.TrimSuffix("background transfer; "+why, "; ")
		}
		t.AddRow(clibase.PlainCell(what), clibase.PlainCell(v.NodeName), clibase.PlainCell(from), clibase.PlainCell(done),
			clibase.PlainCell(size),
			clibase.PlainCell(humanize.CompactBytes(one.Rate)+"/s"), clibase.PlainCell(wire), clibase.PlainCell(formatTransferETA(one)),
			clibase.PlainCell(why))
	}
	return t
}

// formatTransferETA formats the time remaining for a transfer at the current rate.
func formatTransferETA(t *pb.Transfer) string {
	if t.Rate <= 0 || t.SizeBytes == 0 {
		return "-"
	}
	return clibase.FormatDuration(time.Duration(float64(t.SizeBytes-t.DoneBytes) / float64(t.Rate) * float64(time.Second)))
}
