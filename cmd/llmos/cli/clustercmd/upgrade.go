package clustercmd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

const upgradeLong = `Show the progress of a rolling upgrade of the cluster.

To upgrade, install the new llmos binary and restart the servers one at a time. After the servers,
upgrade and restart the agents one at a time. Jobs keep running during the upgrade.

Until the upgrade is finalized, new features are disabled and you can roll back any server to the
previous binary. llmos finalizes the upgrade 24 hours after the last server was upgraded. To
finalize the upgrade immediately, run "llmos upgrade finish". In both cases, the agents must be
upgraded first. This command names the nodes that block the upgrade.`

const upgradeFinishLong = `Finalize the upgrade and enable the features of the new version. All servers and agents must
already run the new binary. After you finalize the upgrade, you cannot roll back a server to the
previous binary.`

const upgradeHoldLong = `Prevent llmos from finalizing the upgrade automatically after 24 hours. You can roll back servers to
the previous binary until you run "llmos upgrade finish".`

// UpgradeCommand returns the `llmos upgrade` command and the subcommands finish and hold.
func UpgradeCommand(a *clibase.App) *cobra.Command {
	cmd := newUpgradeSubcommand(a, "upgrade", "Show, finalize or hold a rolling upgrade", upgradeLong, "  llmos upgrade\n  llmos upgrade finish", func(ctx context.Context, s *clibase.Session) (*pb.Upgrade, error) {
		status, err := s.GetStatus(ctx, &pb.GetStatusRequest{})
		if err == nil && status.Upgrade == nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the leader cannot list the servers").Hint("try again in a moment")
		}
		noteOutdatedLeader(status.GetUpgrade(), status.GetServers())
		return status.GetUpgrade(), err
	})
	finish := newUpgradeSubcommand(a, "finish", "Finalize the upgrade now and enable new features",
		upgradeFinishLong, "  llmos upgrade finish", finishUpgrade)
	var release bool
	hold := newUpgradeSubcommand(a, "hold", "Prevent the upgrade from being finalized automatically",
		upgradeHoldLong, "  llmos upgrade hold\n  llmos upgrade hold --release",
		func(ctx context.Context, s *clibase.Session) (*pb.Upgrade, error) {
			return s.HoldUpgrade(ctx, &pb.HoldUpgradeRequest{Release: release})
		})
	hold.Flags().BoolVar(&release, "release", false, "remove the hold, so that llmos finalizes the upgrade automatically")
	cmd.AddCommand(finish, hold)
	return cmd
}

func finishUpgrade(ctx context.Context, s *clibase.Session) (*pb.Upgrade, error) {
	u, err := s.FinishUpgrade(ctx, &pb.FinishUpgradeRequest{})
	if err != nil {
		return nil, err
	}
	status, err := s.GetStatus(ctx, &pb.GetStatusRequest{})
	if err != nil {
		return nil, err
	}
	noteOutdatedLeader(u, status.Servers)
	if u.WaitsFor != "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot finish the upgrade: %s", u.WaitsFor).
			Hint("upgrade all servers first")
	}
	return u, nil
}

// noteOutdatedLeader sets u.WaitsFor if a server supports a newer state version than the leader. Such a leader
// reports that no upgrade is in progress. u may be nil.
func noteOutdatedLeader(u *pb.Upgrade, servers []*pb.ServerStatus) {
	if u == nil || u.WaitsFor != "" || u.StateVersionNext > u.StateVersion {
		return
	}
	isNewer := func(s *pb.ServerStatus) bool { return s.StateVersionKnown > u.StateVersion }
	for _, s := range servers {
		if s.Leader && !isNewer(s) && slices.ContainsFunc(servers, isNewer) {
			u.WaitsFor = fmt.Sprintf("server %s at %s runs llmos %s, which supports only state versions up to %d",
				s.Id, s.Addr, s.Version, s.StateVersionKnown)
		}
	}
}

func newUpgradeSubcommand(a *clibase.App, use, short, long, example string,
	call func(context.Context, *clibase.Session) (*pb.Upgrade, error)) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long, Example: example, Args: clibase.RequireArgCount(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				u, err := call(ctx, s)
				if err != nil {
					return err
				}
				return a.PrintResult(&f, u, func() { a.Printf("%s\n", formatUpgradeStatus(u)) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

// formatUpgradeStatus describes the progress of an upgrade in one sentence.
func formatUpgradeStatus(u *pb.Upgrade) string {
	switch {
	case u.BlockingNodeCount > 0:
		return fmt.Sprintf("state version %d until all agents are upgraded: %s", u.StateVersion, u.WaitsFor)
	case u.WaitsFor != "":
		return fmt.Sprintf("state version %d until all servers are upgraded: %s", u.StateVersion, u.WaitsFor)
	case u.StateVersionNext <= u.StateVersion:
		return fmt.Sprintf("state version %d, the newest version that the servers support", u.StateVersion)
	case u.Held:
		return fmt.Sprintf("state version %d; all servers support version %d, but the upgrade is on hold; to finalize the upgrade, run: llmos upgrade finish", u.StateVersion, u.StateVersionNext)
	}
	at := max(time.Duration(u.RaiseInMs)*time.Millisecond, time.Minute).Round(time.Minute)
	return fmt.Sprintf("state version %d; all servers support version %d, and the upgrade will be finalized in %s; to finalize it now, run: llmos upgrade finish",
		u.StateVersion, u.StateVersionNext, jobspec.FormatDuration(at.Milliseconds()))
}
