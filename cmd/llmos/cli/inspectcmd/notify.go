package inspectcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
	"llmos/server/jobspec"
)

// This file implements the subcommands of `llmos notify` that manage a user's destinations.

const notifyExample = "  llmos notify add team --format slack --events failed,stalled < slack-url.txt\n" +
	"  llmos notify add mail ann@example.com\n" +
	"  llmos run --notify mail -- python train.py"

// NotifyCommand returns the `llmos notify` command.
func NotifyCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "notify", Short: "Send notifications about jobs and nodes to webhooks, Slack or email", Args: clibase.RequireArgCount(0, 0, "a subcommand"), Example: notifyExample,
		Long: `Send notifications when jobs finish, fail, are preempted, stall or diverge, and when nodes become
unhealthy. A destination is a webhook or an email address that belongs to you.

An administrator must first allow the destination's host with "llmos notify allow".`,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(notifyAddCommand(a), notifyListCommand(a), notifyRemoveCommand(a), notifyTestCommand(a), notifyAllowCommand(a), notifySMTPCommand(a))
	return cmd
}

func notifyAddCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "add NAME [URL|EMAIL]", Short: "Add a webhook or an email address as a destination", Args: clibase.RequireArgCount(1, 2, "a name, and optionally a URL or an email address"), Example: notifyExample,
		Long: `Add a destination. Without a second argument, llmos reads the URL from standard input, which keeps the
URL out of your shell's history. The servers store the URL encrypted, and no command displays it.

With --events, the destination receives those events for all your jobs, or for all jobs of --queue.
Without --events, it receives only the events of jobs that name it with "llmos run --notify".

For a webhook, the command prints the key that verifies the signatures. The key is shown only once.`}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	var events []string
	var queue, format, file string
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringSliceVar(&events, "events", nil, "subscribe to these `EVENTS`: finished, failed, preempted, stalled, diverged, idle or crashing for jobs, unhealthy for nodes and pools, and pool-failed for only pools")
	cmd.Flags().StringVar(&queue, "queue", "", "subscribe to all jobs in `QUEUE` and its child queues; / means all queues (default: your own jobs)")
	cmd.Flags().StringVar(&format, "format", "json", "send webhooks in this `FORMAT`: json or slack")
	cmd.Flags().StringVar(&file, "url-file", "", "read the URL from `FILE`")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		req := &pb.AddDestinationRequest{Name: args[0], Queue: queue}
		req.Events, err = jobspec.ParseNotifyEvents(events)
		if err != nil {
			return err
		}
		req.Address, err = readDestinationAddress(cmd.Context(), a, args[1:], file)
		if err != nil {
			return err
		}
		req.Kind, err = destinationKind(req.Address, format, cmd.Flags().Changed("format"))
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewNotifyServiceClient(s).AddDestination(ctx, req)
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() {
				a.Printf("added destination %s; to send a test message, run: llmos notify test %s\n", req.Name, req.Name)
				if req.Kind == pb.DestinationKind_DESTINATION_KIND_WEBHOOK {
					a.Printf("signing key (shown only once): %s\n", resp.SigningKey)
				}
			})
		})
	}
	return cmd
}

func readDestinationAddress(ctx context.Context, a *clibase.App, args []string, file string) (string, error) {
	switch {
	case len(args) > 0 && file != "":
		return "", clibase.InvalidInputf("--url-file cannot be used with an address as an argument").Hint("omit one of the two")
	case len(args) > 0 && args[0] != "-":
		return args[0], nil
	}
	address, err := readConfidentialLine(ctx, a, cmp.Or(file, "-"), "URL")
	return strings.TrimSpace(address), err
}

// readConfidentialLine reads one line from a file, or from standard input if path is "-". what names
// the value in messages.
func readConfidentialLine(ctx context.Context, a *clibase.App, path, what string) (string, error) {
	const limit = limits.DestinationAddressBytes + int64(len("\r\n"))
	var text []byte
	var err error
	if path == "-" {
		if f, ok := a.In.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
			a.Eprintf("enter the %s, and then press Ctrl-D on an empty line\n", what)
		}
		in := open.Stream(ctx, a.In, limit)
		defer in.Close()
		text, err = io.ReadAll(in)
	} else {
		text, err = open.ReadFile(ctx, path, limit)
	}
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	if err != nil {
		return "", clibase.InvalidInputf("cannot read the %s: %v", what, err)
	}
	line := strings.TrimRight(string(text), "\r\n")
	if line == "" || strings.ContainsAny(line, "\r\n") {
		return "", clibase.InvalidInputf("cannot read the %s: the input is empty or has several lines", what).Hint("pass exactly one line")
	}
	return line, nil
}

func destinationKind(address, format string, formatSet bool) (pb.DestinationKind, error) {
	isEmail := strings.Contains(address, "@") && !strings.Contains(address, "/")
	switch {
	case isEmail && formatSet:
		return 0, clibase.InvalidInputf("--format applies only to webhooks").Hint("omit --format for an email address")
	case isEmail:
		return pb.DestinationKind_DESTINATION_KIND_EMAIL, nil
	case format == "slack":
		return pb.DestinationKind_DESTINATION_KIND_SLACK, nil
	case format == "json":
		return pb.DestinationKind_DESTINATION_KIND_WEBHOOK, nil
	}
	return 0, clibase.InvalidInputf("unknown --format %.40q", format).Hint("use json or slack")
}

func notifyListCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List destinations with their pending and dropped notifications", Args: clibase.RequireArgCount(0, 0, "no arguments"), Example: "  llmos notify ls"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	req := &pb.ListDestinationsRequest{}
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().BoolVar(&req.All, "all", false, "list the destinations of all users (administrators only)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewNotifyServiceClient(s).ListDestinations(ctx, req)
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showDestinations(a, resp.Destinations, req.All) })
		})
	}
	return cmd
}

func showDestinations(a *clibase.App, all []*pb.Destination, withUser bool) {
	if len(all) == 0 {
		a.Eprintf("no destinations found; to add a destination, run: llmos notify add NAME < FILE\n")
		return
	}
	w := tabwriter.NewWriter(a.Out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	if withUser {
		fmt.Fprint(w, "USER\t")
	}
	fmt.Fprintln(w, "NAME\tKIND\tRECEIVER\tEVENTS\tQUEUE\tDELIVERED\tPENDING\tDROPPED\tLAST ERROR")
	for _, d := range all {
		kind := strings.ToLower(strings.TrimPrefix(d.Kind.String(), "DESTINATION_KIND_"))
		events := strings.Join(jobspec.FormatNotifyEvents(d.Events), ",")
		lastError := "-"
		if d.LastError != "" {
			lastError = time.UnixMilli(d.LastErrorMs).In(a.Location).Format(time.DateTime) + ": " + d.LastError
		}
		if withUser {
			fmt.Fprint(w, d.User, "\t")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\t%d\t%d\t%s\n", d.Name, kind, d.Receiver, cmp.Or(events, "-"), cmp.Or(d.Queue, "-"), d.Delivered, d.Pending, d.Dropped, lastError)
	}
}

func notifyRemoveCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "rm NAME", Short: "Remove a destination and its pending notifications", Args: clibase.RequireArgCount(1, 1, "one destination"), Example: "  llmos notify rm team"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	var user string
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringVar(&user, "user", "", "remove a destination of `USER` (administrators only)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewNotifyServiceClient(s).RemoveDestination(ctx, &pb.RemoveDestinationRequest{Name: args[0], User: user})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { a.Printf("removed destination %s\n", args[0]) })
		})
	}
	return cmd
}

func notifyTestCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "test NAME", Short: "Send a test message to a destination", Args: clibase.RequireArgCount(1, 1, "one destination"), Example: "  llmos notify test team"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewNotifyServiceClient(s).TestDestination(ctx, &pb.TestDestinationRequest{Name: args[0]})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { a.Printf("destination %s accepted the test message\n", args[0]) })
		})
	}
	return cmd
}
