package datacmd

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// quarantineIDDigits is the number of digits of the content's digest that identify quarantined
// content.
const quarantineIDDigits = 12

func dataQuarantineCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "quarantine", Short: "List content on nodes that the servers have no record of",
		Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `List the checkpoints and artifact versions that nodes have quarantined. A node quarantines content
that the servers have no record of, for example after a restore from a backup. The node deletes
quarantined content after 14 days. To keep the content, run "llmos data adopt".

Only administrators can list quarantined content.`,
		Example: "  llmos data quarantine",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				found, err := pb.NewRecoveryServiceClient(s).Resume(ctx, &pb.ResumeRequest{Look: true})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, &pb.ListQuarantineResponse{Contents: found.Quarantined}, func() {
					clibase.ReplaceUserIDs(ctx, s, found.Quarantined, quarantineOwnerField)
					showQuarantine(a, found)
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

// quarantineOwnerField returns the field with the owner of quarantined content, or nil.
func quarantineOwnerField(q *pb.QuarantinedContent) *string {
	if p := q.GetContent().GetProvenance(); p != nil {
		return &p.Owner
	}
	return nil
}

func showQuarantine(a *clibase.App, found *pb.ResumeResponse) {
	t := &clibase.Table{Header: []string{"ID", "NODE", "CONTENT", "OWNER", "QUEUE", "SIZE", "EXPIRES"}}
	for _, q := range found.Quarantined {
		c := q.GetContent()
		t.AddRow(clibase.PlainCell(quarantineID(q)), clibase.PlainCell(q.Node), clibase.PlainCell(DescribeQuarantined(c)),
			clibase.PlainCell(c.GetProvenance().GetOwner()),
			clibase.PlainCell(c.GetProvenance().GetQueue()), clibase.PlainCell(clibase.FormatMeasuredSize(c.GetSizeBytes())), clibase.PlainCell(a.FormatFutureTime(q.ExpiresMs)))
	}
	if len(found.Quarantined) == 0 {
		a.Printf("no content is quarantined\n")
	} else {
		a.PrintTable(t)
	}
	if missing := slices.Concat(found.Silent, found.QuarantineUnlisted); len(missing) > 0 {
		a.Printf("the list may be incomplete for these nodes: %s\n", strings.Join(missing, ", "))
	}
}

func quarantineID(q *pb.QuarantinedContent) string {
	digest := hex.EncodeToString(q.GetContent().GetManifestSha256())
	return digest[:min(len(digest), quarantineIDDigits)]
}

// DescribeQuarantined names content that a node keeps although the servers have no record of it.
func DescribeQuarantined(c *pb.Checkpoint) string {
	switch {
	case c.GetArtifact() == "":
		return fmt.Sprintf("checkpoint %s@%d, rank %d", c.GetJobId(), c.GetStep(), c.GetRank())
	case c.JobId == "":
		return fmt.Sprintf("artifact %s@%d", c.Artifact, c.Epoch)
	}
	return fmt.Sprintf("output %s of job %s", c.Artifact, c.JobId)
}

func dataAdoptCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var queue string
	cmd := &cobra.Command{
		Use: "adopt ID NAME[:TAG]", Short: "Store quarantined content as an artifact version", Args: clibase.RequireArgCount(2, 2, "an ID and an artifact name"),
		Long: `Store quarantined content as a new version of the artifact NAME. "llmos data quarantine" lists the
IDs. You become the owner of a new artifact. To delete quarantined content before it expires, adopt
the content and then run "llmos data rm".

Only administrators can adopt quarantined content.`,
		Example: "  llmos data adopt 3fa9c2d41b07 rescued-model --queue vision",
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := parseArtifactArg(args[1])
			if err != nil {
				return err
			}
			if ref.Version != 0 || len(ref.ManifestSha256) > 0 {
				return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the artifact name %s includes a version", args[1]).Hint("omit the version; llmos numbers the new version")
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				found, err := pb.NewRecoveryServiceClient(s).Resume(ctx, &pb.ResumeRequest{Look: true})
				if err != nil {
					return err
				}
				i := slices.IndexFunc(found.Quarantined, func(q *pb.QuarantinedContent) bool { return quarantineID(q) == args[0] })
				if i < 0 {
					return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no connected node has quarantined content with the ID %s", fault.Quoted(args[0])).
						Hint("to list the IDs, run: llmos data quarantine")
				}
				q := found.Quarantined[i]
				if err := checkArtifactQueue(ctx, s, c.Timeout, ref.Name, "", queue); err != nil {
					return err
				}
				if queue == "" {
					queue = q.Content.GetProvenance().GetQueue()
				}
				resp, err := s.PublishArtifact(ctx, &pb.PublishArtifactRequest{Name: ref.Name, Tag: ref.Tag, Queue: queue, NodeId: q.NodeId,
					ManifestSha256: q.Content.ManifestSha256, Source: "quarantined " + DescribeQuarantined(q.Content)})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() { a.Printf("%s@%d\n", ref.Name, resp.Version) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().StringVar(&queue, "queue", "", "restrict a new artifact to jobs in `QUEUE` and its child queues (default: the queue that llmos data quarantine shows)")
	return cmd
}
