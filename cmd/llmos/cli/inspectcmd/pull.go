package inspectcmd

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	pb "llmos/proto/llmos/v1"
)

// PullCommand returns the command llmos pull, which lists the runs of an array as llmos runs does.
func PullCommand(a *clibase.App) *cobra.Command {
	return datacmd.PullCommand(a, func(ctx context.Context, s *clibase.Session, array *pb.Job, runs *pb.ListRunsResponse) []byte {
		notePartialReruns(ctx, a, s, []*pb.Job{array})
		return formatRunsCSV(runs)
	})
}
