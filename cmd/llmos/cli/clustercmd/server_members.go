package clustercmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file implements `llmos server rm` and `llmos server replace`. The leader performs the
// membership change.

const replacePollInterval = time.Second // between checks of whether the new server is a voter

// ServerRemoveCommand returns the command llmos server rm.
func ServerRemoveCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	compromised := false
	cmd := &cobra.Command{
		Use: "rm SERVER", Short: "Permanently remove a server from the cluster", Args: clibase.RequireArgCount(1, 1, "the ID, name or address of one server"),
		Long: `Permanently remove a running or stopped server from the cluster. SERVER is the server's ID, name or
address.

The removed server no longer counts toward quorum. If the removed server is running, the server
exits with code 78, and systemd does not restart it. llmos rejects the removal if the remaining
servers would not have quorum.`,
		Example: "  llmos server rm s-1f0c9a7be2d4\n  llmos server rm rack3",
		RunE: func(cmd *cobra.Command, args []string) error {
			if compromised {
				return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "server %s was not removed: its host has the cluster's keys, and llmos cannot yet replace the keys of a compromised server", args[0]).At("--compromised", 0).
					Hint("remove the server without --compromised, disconnect its host from the network, and move your jobs to a new cluster")
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.RemoveServer(ctx, &pb.RemoveServerRequest{Server: args[0]})
				if err == nil {
					a.Printf("removed server %s from the cluster\n", resp.ServerId)
				}
				return err
			})
		},
	}
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&compromised, "compromised", false, "print what to do if the server's host is compromised, without removing the server")
	return cmd
}

// ServerReplaceCommand returns the command llmos server replace.
func ServerReplaceCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	cmd := &cobra.Command{
		Use: "replace SERVER", Short: "Remove a server after its replacement has joined", Args: clibase.RequireArgCount(1, 1, "the ID, name or address of one server"),
		Long: `Wait until a new server has joined the cluster as a voting member, and then permanently remove the
old server. SERVER is the old server's ID, name or address.

Start the new server before you run this command, or while the command waits. Create the new
server's join token with "llmos token create --role server".`,
		Example: "  llmos server replace rack3",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(_ context.Context, s *clibase.Session) error {
				return awaitReplacement(cmd.Context(), a, s, c.Timeout, args[0])
			})
		},
	}
	c.AddFlags(cmd)
	return cmd
}

// awaitReplacement polls until the leader has removed the server. The timeout applies to each request.
func awaitReplacement(ctx context.Context, a *clibase.App, s *clibase.Session, timeout time.Duration, server string) error {
	req, reported := &pb.RemoveServerRequest{Server: server, Replace: true}, ""
	for {
		callCtx, cancel := context.WithTimeout(ctx, timeout)
		resp, err := s.RemoveServer(callCtx, req)
		cancel()
		if err != nil {
			return err
		}
		if resp.WaitsFor == "" {
			a.Printf("server %s was replaced and removed from the cluster\n", resp.ServerId)
			return nil
		}
		if req.Server, req.Voters = resp.ServerId, resp.Voters; resp.WaitsFor != reported {
			reported = resp.WaitsFor
			a.Eprintf("waiting: %s\n", reported)
		}
		if ctxtime.Sleep(ctx, replacePollInterval) != nil {
			return context.Cause(ctx)
		}
	}
}
