package clustercmd

import (
	"context"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/display"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file implements `llmos test`. The node's agent runs the hardware tests, and the CLI prints
// the results.

const nodeTestLong = `Run hardware tests on a node. The tests take at most one minute and cover:
  - matrix multiplications with known results on each CPU and NVIDIA GPU
  - pattern tests of system memory and GPU memory
  - the network bandwidth from a neighboring node

A node that computes a wrong result accepts no new tasks until you run "llmos repair". A node that
is much too slow accepts no new tasks until a later test passes.

The hardware tests do not interrupt running tasks, and skip the GPUs that tasks are using. llmos
evaluates a node's speed only if the node is idle. A node starts no new tasks while its hardware is
being tested.

llmos tests a node automatically after an unexplained task crash.`

const nodeTestTimeout = 90 * time.Second

// TestCommand returns the `llmos test` command.
func TestCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "test NODE", Short: "Run hardware tests on a node", Args: clibase.RequireArgCount(1, 1, "one node"),
		Long:    nodeTestLong,
		Example: "  llmos test gpu-17\n  llmos test -o json gpu-17"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	c.SetDefaultTimeout(cmd, nodeTestTimeout)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			r, err := s.TestNode(ctx, &pb.TestNodeRequest{NodeId: args[0]})
			if err != nil {
				return err
			}
			if err := a.PrintResult(&output, r, func() { writeNodeTestResult(a.MessageOut(), args[0], r) }); err != nil || r.Unfit == "" {
				return err
			}
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s is not accepting new tasks: %s", args[0], display.SanitizeLine(r.Unfit)).
				Hint("after you fix the hardware, run: llmos repair %s", args[0])
		})
	}
	return cmd
}

func writeNodeTestResult(w io.Writer, node string, r *pb.TestNodeResponse) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, part := range r.Parts {
		verdict := strings.ToLower(strings.TrimPrefix(part.Verdict.String(), "TEST_VERDICT_"))
		fmt.Fprintf(table, "%s\t%s\t%s\n", verdict, display.SanitizeLine(part.Name), display.SanitizeLine(part.Says))
	}
	table.Flush()
	fmt.Fprintf(w, "tested node %s in %.1f s\n", node, float64(r.TookMs)/1000)
}
