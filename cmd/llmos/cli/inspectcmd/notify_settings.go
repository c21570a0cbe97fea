package inspectcmd

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// This file implements the subcommands of `llmos notify` that change the cluster's settings.

func notifyAllowCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "allow [ENTRY...]", Short: "Show or change the allowlist of destinations", Args: cobra.ArbitraryArgs,
		Example: "  llmos notify allow https://hooks.slack.com @example.com\n  llmos notify allow --remove @example.com",
		Long: `Add entries to the allowlist, and print the allowlist. Only administrators can change the allowlist.
An empty allowlist allows no destination.

  https://hooks.slack.com  webhooks on this host
  https://*.example.com    webhooks on all subdomains
  http://10.0.0.5:8080     webhooks without TLS on this address and port
  @example.com             email addresses in this domain

Removing an entry stops the deliveries to the destinations that depend on the entry.`}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	var remove bool
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().BoolVar(&remove, "remove", false, "remove the entries from the allowlist")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var req *pb.SetNotifySettingsRequest
		switch {
		case remove && len(args) == 0:
			return clibase.InvalidInputf("--remove needs at least one entry").Hint("to show the entries, run: llmos notify allow")
		case remove:
			req = &pb.SetNotifySettingsRequest{Disallow: args}
		case len(args) > 0:
			req = &pb.SetNotifySettingsRequest{Allow: args}
		}
		return changeNotifySettings(a, cmd, &c, &output, req, func(s *pb.NotifySettings) { showAllowlist(a, s) })
	}
	return cmd
}

func showAllowlist(a *clibase.App, s *pb.NotifySettings) {
	if len(s.GetAllowlist()) == 0 {
		a.Eprintf("the allowlist is empty, so no destination is allowed\n")
	}
	for _, entry := range s.GetAllowlist() {
		a.Printf("%s\n", entry)
	}
}

func notifySMTPCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "smtp [HOST:PORT]", Short: "Show or set the SMTP server for email notifications", Args: clibase.RequireArgCount(0, 1, "at most one server, such as smtp.example.com:587"),
		Example: "  llmos notify smtp smtp.example.com:587 --from llmos@example.com --username llmos --password-file password.txt",
		Long: `Show or set the SMTP server. This command requires the administrator role.

llmos uses TLS on port 465, and STARTTLS on other ports if the server offers it. llmos verifies the
server's certificate, and sends the password without TLS only to a loopback address.`}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	var from, username, passwordFile string
	var remove bool
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringVar(&from, "from", "", "send email from `ADDRESS`")
	cmd.Flags().StringVar(&username, "username", "", "log in to the SMTP server as `NAME`")
	cmd.Flags().StringVar(&passwordFile, "password-file", "", "read the SMTP password from `FILE`; - means standard input")
	cmd.Flags().BoolVar(&remove, "remove", false, "remove the SMTP server and its password")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		var req *pb.SetNotifySettingsRequest
		switch {
		case remove && len(args) > 0:
			return clibase.InvalidInputf("--remove cannot be used with a server").
				Hint("to remove the SMTP server, run: llmos notify smtp --remove")
		case len(args) > 0:
			req = &pb.SetNotifySettingsRequest{Smtp: &pb.SMTPServer{Address: args[0], From: from, Username: username}}
		case from != "" || username != "" || passwordFile != "":
			return clibase.InvalidInputf("--from, --username and --password-file need a server").
				Hint("add the server, such as smtp.example.com:587")
		case remove:
			req = &pb.SetNotifySettingsRequest{RemoveSmtp: true}
		}
		if passwordFile != "" {
			req.SmtpPassword, err = readConfidentialLine(cmd.Context(), a, passwordFile, "password")
			if err != nil {
				return err
			}
		}
		return changeNotifySettings(a, cmd, &c, &output, req, func(s *pb.NotifySettings) { showSMTPServer(a, s) })
	}
	return cmd
}

func showSMTPServer(a *clibase.App, s *pb.NotifySettings) {
	smtp := s.GetSmtp()
	if smtp == nil {
		a.Eprintf("no SMTP server is set, or you are not an administrator\n")
		return
	}
	a.Printf("server: %s\nfrom: %s\n", smtp.Address, smtp.From)
	if smtp.Username != "" {
		a.Printf("username: %s\n", smtp.Username)
	}
}

// changeNotifySettings sends req unless it is nil, and then prints the current settings with show.
func changeNotifySettings(a *clibase.App, cmd *cobra.Command, c *clibase.ConnectionFlags, output *clibase.OutputFormat, req *pb.SetNotifySettingsRequest, show func(*pb.NotifySettings)) error {
	return a.WithSession(cmd, c, func(ctx context.Context, s *clibase.Session) error {
		service := pb.NewNotifyServiceClient(s)
		if req != nil {
			if _, err := service.SetNotifySettings(ctx, req); err != nil {
				return err
			}
		}
		resp, err := service.ListDestinations(ctx, &pb.ListDestinationsRequest{})
		if err != nil {
			return err
		}
		return a.PrintResult(output, resp.GetSettings(), func() { show(resp.GetSettings()) })
	})
}
