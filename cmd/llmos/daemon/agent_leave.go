//go:build linux

package daemon

import (
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/agent/departure"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/display"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// maxLeaveDeadline limits --deadline. It equals the longest grace period.
const maxLeaveDeadline = 24 * time.Hour

const agentDataDirUsage = "the agent's data directory `DIR` (default: /var/lib/llmos/agent for root, otherwise ~/.local/share/llmos/agent)"

func (c *Commands) agentLeaveCommand() *cobra.Command {
	var p processFlags
	var deadline, reason string
	var cancel bool
	cmd := &cobra.Command{
		Use: "leave", Short: "Move jobs and data off this host before it shuts down", Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Long: `Tell the agent that this host is about to shut down or to be preempted. Run the command as root on
the host. The command needs no cluster credentials.

llmos drains the node and stops its jobs immediately. The tasks have at most half of the time until
the deadline to save a checkpoint. llmos then copies the node's checkpoints and artifacts to other
nodes. The jobs resume on other nodes without using a retry.

The command waits, and exits with code 0 when all tasks have ended and all data has a copy on
another node. Otherwise the command lists what is left and exits with code 5.

The node accepts tasks again after the host has rebooted, 10 minutes after the deadline, or after
"llmos agent leave --cancel".`,
		Example: "  sudo llmos agent leave --deadline 2m --reason 'spot preemption'\n  sudo llmos agent leave --cancel",
		RunE: func(cmd *cobra.Command, _ []string) error {
			dataDir, err := p.resolveDataDir(c, "agent")
			if err != nil {
				return err
			}
			if cancel {
				if err := cmdutil.RejectFlags(cmd.Flags(), "with --cancel", "omit the flag, or run: llmos agent leave --cancel", "deadline", "reason"); err != nil {
					return err
				}
				if err := departure.Cancel(dataDir); err != nil {
					return err
				}
				c.Printf("this host is no longer leaving\n")
				return nil
			}
			window, err := parseLeaveDeadline(deadline)
			if err != nil {
				return err
			}
			now := time.Now()
			if err := departure.Announce(dataDir, departure.Notice{Announced: now, Deadline: now.Add(window), Reason: reason}); err != nil {
				return err
			}
			progress, err := departure.Wait(cmd.Context(), dataDir)
			if err != nil {
				return err
			}
			if !progress.IsComplete() {
				return incompleteDepartureError(progress, "llmos continues until the host goes away; next time, pass a longer --deadline if you can")
			}
			c.Printf("this host can shut down: all tasks have ended, and all data has a copy on another node\n")
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&deadline, "deadline", "", "the `DURATION` until the host goes away, such as 30s")
	f.StringVar(&reason, "reason", "the host is about to shut down", "record `TEXT` as the reason for the drain, shown by \"llmos nodes\"")
	f.BoolVar(&cancel, "cancel", false, "withdraw the notice, so that the node accepts new tasks again")
	f.StringVar(&p.dataDir, "data-dir", "", agentDataDirUsage)
	daemonconfig.BindEnv(f, "data-dir", "LLMOS_DATA_DIR")
	return cmd
}

func parseLeaveDeadline(text string) (time.Duration, error) {
	if text == "" {
		return 0, cmdutil.InvalidInputf("--deadline is required").Hint("pass the time until the host goes away, such as --deadline 30s")
	}
	return ParseDeadline("--deadline", text)
}

// ParseDeadline parses the value of a flag that limits the duration of a drain.
func ParseDeadline(flag, text string) (time.Duration, error) {
	ms, err := jobspec.ParseDuration(text)
	if err != nil {
		return 0, cmdutil.ErrorAtField(err, flag)
	}
	if ms < time.Second.Milliseconds() || ms > maxLeaveDeadline.Milliseconds() {
		return 0, cmdutil.InvalidInputf("invalid deadline %s: must be from 1s to 24h", text).At(flag, 0)
	}
	return time.Duration(ms) * time.Millisecond, nil
}

// incompleteDepartureError describes what has not left the host. deadlineHint is the hint for a
// drain that only ran out of time.
func incompleteDepartureError(p departure.Progress, deadlineHint string) error {
	var left []string
	if p.Tasks > 0 {
		left = append(left, humanize.Plural(p.Tasks, "task")+" did not end")
	}
	if p.ToCopy != "" {
		left = append(left, "no other node has a copy of "+display.SanitizeLine(p.ToCopy))
	}
	if p.Stays != "" {
		left = append(left, "only this host has "+display.SanitizeLine(p.Stays))
	}
	if !p.Drained {
		left = append(left, "the servers have not confirmed the drain")
	}
	hint := deadlineHint
	switch {
	case p.Unreachable:
		hint = "the servers are unreachable; data on this host's disk is available again after a reboot"
	case !p.Drained:
		hint = "check the agent's log; if you have upgraded llmos, run: llmos upgrade finish"
	case p.NoTarget:
		hint = "no other node is in service; data on this host's disk is available again after a reboot"
	case p.Tasks == 0 && p.ToCopy == "":
		hint = "llmos does not copy this data; data on this host's disk is available again after a reboot"
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the drain is incomplete: %s", strings.Join(left, "; ")).Hint("%s", hint)
}
