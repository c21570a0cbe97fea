package clustercmd

import (
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// ConfigCommand returns the command llmos config.
func ConfigCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "config", Short: "Show or change scheduler settings", Args: clibase.RequireArgCount(0, 0, "the subcommand get or set"),
		Long: `Show or change the cluster-wide scheduler settings, such as backfill and preemption. The servers
store the settings. A change applies from the next scheduling decision, without a restart.

To show the settings of a daemon, run "llmos server config" or "llmos agent config".`,
		Example: "  llmos config get\n  llmos config set scheduler.backfill=conservative",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(configGetCommand(a), configSetCommand(a))
	return cmd
}

func configGetCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "get [KEY...]", Short: "Show scheduler settings", Args: clibase.RequireArgCount(0, -1, "zero or more setting names"),
		Long: `List all scheduler settings with their values and descriptions. If you name one or more settings,
the command prints only their values.`,
		Example: "  llmos config get\n  llmos config get scheduler.backfill",
		RunE: func(cmd *cobra.Command, args []string) error {
			asked, err := lookupSchedulerSettings(args)
			if err != nil {
				return err
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				config, err := s.GetSchedulerConfig(ctx, &pb.GetSchedulerConfigRequest{})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, config, func() { ShowSchedulerSettings(a, config, asked) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

func lookupSchedulerSettings(keys []string) (asked []*jobspec.SchedulerSetting, err error) {
	for _, key := range keys {
		s, err := jobspec.FindSchedulerSetting(key)
		if err != nil {
			return nil, err
		}
		asked = append(asked, s)
	}
	return asked, nil
}

// ShowSchedulerSettings prints the bare values of the requested settings, for use in scripts. If no
// setting was requested, it prints a table of all settings.
func ShowSchedulerSettings(a *clibase.App, config *pb.SchedulerConfig, asked []*jobspec.SchedulerSetting) {
	for _, s := range asked {
		value, _ := s.Get(config)
		a.PrintData("%s\n", value)
	}
	if len(asked) > 0 {
		return
	}
	t := &clibase.Table{Header: []string{"SETTING", "VALUE", "", "MEANING"}}
	for _, s := range jobspec.SchedulerSettings {
		value, set := s.Get(config)
		origin := "default"
		if set {
			origin = "set"
		}
		t.AddRow(clibase.PlainCell(s.Key), clibase.PlainCell(value), clibase.TableCell{Text: origin, Color: clibase.StyleFaint},
			clibase.PlainCell(s.Description))
	}
	a.PrintTable(t)
}

func configSetCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "set KEY=VALUE...", Short: "Change scheduler settings",
		Args: clibase.RequireArgCount(1, -1, "one or more KEY=VALUE arguments"),
		Long: `Change one or more scheduler settings. If any value is invalid, no setting changes. Use KEY=default
to reset a setting. The "scheduler." prefix of a key is optional.

The setting security.multi_team applies the defaults for teams that do not trust each other. The setting
turns on when two top-level queues have different members. Only an administrator can change the setting.

Run "llmos config get" to list the available settings.`,
		Example: "  llmos config set scheduler.backfill=conservative\n  llmos config set hold_after=1m preemption=off\n" +
			"  llmos config set order=default\n  llmos config set security.multi_team=off",
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, assignment := range args { // validate before contacting a server
				if err := jobspec.SetSchedulerSetting(&pb.SchedulerConfig{}, assignment); err != nil {
					return err
				}
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				now, err := s.GetSchedulerConfig(ctx, &pb.GetSchedulerConfigRequest{})
				if err != nil {
					return err
				}
				config := proto.CloneOf(now)
				for _, assignment := range args {
					if err := jobspec.SetSchedulerSetting(config, assignment); err != nil {
						return err
					}
				}
				if err := omitUnsupportedOptOut(ctx, a, s, config); err != nil {
					return err
				}
				resp, err := s.SetSchedulerConfig(ctx, &pb.SetSchedulerConfigRequest{Config: config})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					showConfigChanges(a, now, config)
					a.PrintWarnings(resp.Warnings)
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

func showConfigChanges(a *clibase.App, before, after *pb.SchedulerConfig) {
	changed := false
	for _, s := range jobspec.SchedulerSettings {
		old, _ := s.Get(before)
		if value, set := s.Get(after); value != old {
			changed = true
			a.Printf("%s changed to %s (was %s)\n", s.Key, value, old)
		} else if _, was := s.Get(before); was != set {
			changed = true
			a.Printf("%s is still %s\n", s.Key, value)
		}
	}
	if !changed {
		a.Printf("no changes\n")
	}
}

// omitUnsupportedOptOut clears the opt-out of team isolation during an upgrade. A leader of the previous release
// would put the field into the Raft log, and the servers of the two releases would store different records.
func omitUnsupportedOptOut(ctx context.Context, a *clibase.App, s *clibase.Session, config *pb.SchedulerConfig) error {
	if !config.MultiTeamOff {
		return nil
	}
	status, err := s.GetStatus(ctx, &pb.GetStatusRequest{})
	if err != nil {
		return err
	}
	const optOutStateVersion = 11
	if status.StateVersion < optOutStateVersion {
		config.MultiTeamOff = false
		a.PrintWarnings([]string{"finishing the upgrade turns security.multi_team on if the cluster has several teams; " +
			"to keep the setting off, repeat this command after llmos upgrade finish"})
	}
	return nil
}
