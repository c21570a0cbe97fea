package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

func transfersCommand(a *app) *cobra.Command {
	var c connectionFlags
	var f outputFormat
	cmd := &cobra.Command{
		Use: "transfers", Short: "List active data transfers between nodes", Args: requireArgCount(0, 0, "no arguments"),
		Long: `List the checkpoints and artifacts that nodes are currently copying from each other. Each row shows
a transfer's source and destination nodes, progress and speed.

The WIRE column shows the bytes sent over the network as a percentage of the original size. The WHY
column explains the choice of compression.

If a task is waiting for a checkpoint or an artifact, that transfer takes priority over background
transfers.`,
		Example: "  llmos transfers",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				list, err := s.ListTransfers(ctx, &pb.ListTransfersRequest{})
				if err != nil {
					return err
				}
				return a.printResult(&f, list, func() { showTransfers(a, list) })
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	return cmd
}

func showTransfers(a *app, list *pb.ListTransfersResponse) {
	if len(list.Transfers) == 0 {
		a.eprintf("no active transfers between nodes\n")
		return
	}
	a.printTable(transferTable(list))
}

func transferTable(list *pb.ListTransfersResponse) *table {
	t := &table{header: []string{"CONTENT", "TO", "FROM", "DONE", "SIZE", "RATE", "WIRE", "LEFT", "WHY"}, rightAligned: map[int]bool{4: true, 5: true, 6: true, 7: true}}
	for _, v := range list.Transfers {
		one := v.Transfer
		what := one.Name
		if what == "" {
			what = fmt.Sprintf("%.12x", one.ContentSha256)
		}
		done, size, wire, from := "-", "-", "-", strings.Join(v.SourceNames, ", ")
		if one.SizeBytes > 0 {
			size = humanize.CompactBytes(one.SizeBytes)
			done = fmt.Sprintf("%s %d%%", renderGauge(one.DoneBytes, one.SizeBytes), 100*one.DoneBytes/one.SizeBytes)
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
		t.addRow(plainCell(what), plainCell(v.NodeName), plainCell(from), plainCell(done), plainCell(size),
			plainCell(humanize.CompactBytes(one.Rate)+"/s"), plainCell(wire), plainCell(formatTransferETA(one)), plainCell(why))
	}
	return t
}

// formatTransferETA formats the time remaining for a transfer at the current rate.
func formatTransferETA(t *pb.Transfer) string {
	if t.Rate <= 0 || t.SizeBytes == 0 {
		return "-"
	}
	return formatDuration(time.Duration(float64(t.SizeBytes-t.DoneBytes) / float64(t.Rate) * float64(time.Second)))
}
