package clustercmd

import (
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"llmos/agent/device/xid"
	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cmdutil"
	pb "llmos/proto/llmos/v1"
)

const xidLong = `Show the action that agents take for each Xid error, which is a GPU error that the NVIDIA driver
reports.

Actions:
  ignore        Take no action, because the error concerns only the application.
  stop task     Stop the task and mark the task as failed, unless several tasks share the GPU.
  restart task  Restart the tasks on the GPU. The restart does not count toward the retry limit.
  drain device  Schedule no new tasks on the GPU. Running tasks continue.
  needs reset   Stop the tasks on the GPU, and schedule no new tasks on the GPU until it is reset.
  drain node    Stop the tasks on the GPU, and schedule no new tasks on the node. Tasks on other GPUs continue.

For Xid 144 to 150 and 154, agents follow the recovery action that the driver reports for the GPU.
The listed action applies if you override the action, or if the driver reports no recovery action.

A drained GPU or node returns to service after "llmos repair" or a reboot of the host.

To override the actions, start the agent with --xid-actions FILE. Each line of the file sets the
action for one code, such as "79: needs reset". The line "unknown: ignore" sets the action for all
unlisted codes.`

// XIDCommand returns the command llmos xid.
func XIDCommand(a *clibase.App) *cobra.Command {
	var actions string
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "xid [CODE]", Short: "Show how agents respond to NVIDIA Xid errors", Long: xidLong, Args: clibase.RequireArgCount(0, 1, "at most one Xid code"),
		Example: "  llmos xid\n  llmos xid 79\n  llmos xid --xid-actions /etc/llmos/xid.yaml",
		RunE: func(cmd *cobra.Command, args []string) error {
			t, err := xid.ParseOverrides(cmd.Context(), actions)
			if err != nil {
				return cmdutil.ErrorAtFlagKeepLine(err, "--xid-actions")
			}
			rows := t.Entries()
			if len(args) > 0 {
				code, err := strconv.ParseUint(args[0], 10, 32)
				if err != nil {
					return clibase.InvalidInputf("invalid Xid code %q", args[0]).Hint("to list the codes, run: llmos xid")
				}
				rows = []xid.Entry{t.Lookup(uint32(code))}
			}
			list := &pb.XIDActions{Unknown: t.DefaultAction().String()}
			for _, x := range rows {
				list.Xids = append(list.Xids, &pb.XIDAction{Code: x.Code, Meaning: x.Meaning, Action: x.Action.String(), Changed: x.Overridden})
			}
			return a.PrintResult(&f, list, func() { ShowXIDActions(a, list, len(args) == 0) })
		},
	}
	f.AddFlag(cmd)
	cmd.Flags().StringVar(&actions, "xid-actions", "", "show the actions after applying override `RULES`: a file, or a list such as '79=drain node,31=ignore'")
	return cmd
}

// ShowXIDActions prints the table of llmos xid.
func ShowXIDActions(a *clibase.App, list *pb.XIDActions, rest bool) {
	t := &clibase.Table{Header: []string{"XID", "ACTION", "MEANING"}, RightAligned: map[int]bool{0: true}}
	for _, x := range list.Xids {
		action := clibase.PlainCell(x.Action)
		if x.Changed {
			action = clibase.TableCell{Text: x.Action + " *", Color: clibase.ColorYellow}
		}
		t.AddRow(clibase.PlainCell(fmt.Sprint(x.Code)), action, clibase.PlainCell(x.Meaning))
	}
	if rest {
		t.AddRow(clibase.PlainCell("other"), clibase.PlainCell(list.Unknown), clibase.PlainCell("any code that is not listed"))
	}
	a.PrintTable(t)
}
