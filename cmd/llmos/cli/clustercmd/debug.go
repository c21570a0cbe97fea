package clustercmd

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file implements `llmos debug profile`, which fetches a pprof profile from a server or an
// agent.

const profileTimeout = 2 * time.Minute // longer than the maximum profile duration

// DebugCommand returns the `llmos debug` command.
func DebugCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "debug", Short: "Debug a running server or agent",
		Args: clibase.RequireArgCount(0, 0, "the subcommand profile"),
		Long: "Collect diagnostic data from a running server or agent.", Example: "  llmos debug profile gpu-7",
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(debugProfileCommand(a))
	return cmd
}

func debugProfileCommand(a *clibase.App) *cobra.Command {
	var span time.Duration
	var out string
	req := &pb.TakeProfileRequest{}
	cmd := &cobra.Command{Use: "profile [SERVER|NODE]", Short: "Save a Go pprof profile of a server or agent", Args: clibase.RequireArgCount(0, 1, "at most one server or node"),
		Long: `Save a CPU profile or another Go runtime profile of an llmos server or agent. Open the file with
"go tool pprof". If you name no server or node, llmos profiles the server that receives the request.

The profile contains function names of llmos and no job data.`,
		Example: "  llmos debug profile\n  llmos debug profile gpu-7 --kind heap --out gpu-7.pprof"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	c.SetDefaultTimeout(cmd, profileTimeout)
	f := cmd.Flags()
	f.StringVar(&req.Kind, "kind", "cpu", "collect this `TYPE` of profile: cpu, heap, allocs, goroutine, block or mutex")
	f.DurationVar(&span, "for", 0, "collect the profile for `DURATION`, at most 1m (default: 10s)")
	f.StringVar(&out, "out", "", "write the profile to `FILE` (default: named after the profile type, such as cpu.pprof)")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if len(args) > 0 {
			req.Member = args[0]
		}
		if req.SpanMs = span.Milliseconds(); out == "" {
			out = req.Kind + ".pprof"
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error { return saveProfile(ctx, a, s, req, out) })
	}
	return cmd
}

func saveProfile(ctx context.Context, a *clibase.App, s *clibase.Session, req *pb.TakeProfileRequest, out string) error {
	stream, err := pb.NewProfileServiceClient(s).TakeProfile(ctx, req)
	if err != nil {
		return err
	}
	var text []byte
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		text = append(text, part.Data...)
	}
	if err := os.WriteFile(out, text, 0o600); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot write the profile: %w", err).At("--out", 0)
	}
	_, err = io.WriteString(a.Out, out+"\n")
	a.Eprintf("  go tool pprof -top %s\n", out)
	return err
}
