package accesscmd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

func tokenListCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "ls [USER]", Short: "List valid tokens and logins",
		Args: clibase.RequireArgCount(0, 1, "at most one user name"),
		Long: `List the valid tokens and logins that you can revoke. The list never shows a token's secret.

Every user sees their own tokens and logins, and the tokens that they created. An operator also sees
those of the members of the operator's queues. An administrator sees all tokens and logins.

The LIMIT column lists the queues to which a credential is limited. A user's credential has a limit
if its creator was not an administrator. An agent token has a limit if it was created with --queue.`,
		Example: "  llmos token ls\n  llmos token ls ci"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).ListCredentials(ctx, &pb.ListCredentialsRequest{Person: strings.Join(args, "")})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showCredentials(a, resp.Credentials, resp.Current) })
		})
	}
	return cmd
}

// showCredentials prints a table of credentials, and marks the one with the ID current.
func showCredentials(a *clibase.App, all []*pb.CredentialView, current string) {
	t := &clibase.Table{Header: []string{"ID", "KIND", "FOR", "CREATED BY", "CREATED", "EXPIRES", "LIMIT"}}
	labeled := slices.ContainsFunc(all, func(k *pb.CredentialView) bool { return len(k.Reusable.GetLabels()) > 0 })
	if labeled {
		t.Header = append(t.Header, "LABELS")
	}
	for _, k := range all {
		kind, expires := credentialKind(k), "never"
		if k.Id == current {
			kind += " (current)"
		}
		if k.ExpiresMs > 0 {
			expires = a.FormatDateTime(k.ExpiresMs)
		}
		row := []clibase.TableCell{clibase.PlainCell(k.Id), clibase.PlainCell(kind), clibase.PlainCell(credentialHolder(k)), clibase.PlainCell(cmp.Or(k.Creator, "-")), clibase.PlainCell(formatDate(a, k.IssuedMs)),
			clibase.PlainCell(expires), clibase.PlainCell(cmp.Or(strings.Join(slices.Concat(k.Limit.GetQueues(), k.NodeQueues), ","), "-"))}
		if labeled {
			row = append(row, clibase.PlainCell(clibase.FormatLabels(k.Reusable.GetLabels())))
		}
		t.AddRow(row...)
	}
	a.PrintTable(t)
}

func credentialKind(k *pb.CredentialView) string {
	switch {
	case k.Login:
		return "login"
	case k.Reusable != nil:
		return "reusable token"
	}
	return "token"
}

func credentialHolder(k *pb.CredentialView) string {
	if k.Reusable.GetEphemeral() {
		return "any ephemeral agent"
	}
	return cmp.Or(k.Person, "any "+transport.RoleName(k.Role))
}

// describeCredential returns text such as "token t-1 of ann" or "reusable agent token t-2".
func describeCredential(k *pb.CredentialView) string {
	switch {
	case k.Person != "":
		return credentialKind(k) + " " + k.Id + " of " + k.Person
	case k.Reusable != nil:
		return "reusable " + transport.RoleName(k.Role) + " token " + k.Id
	}
	return transport.RoleName(k.Role) + " " + credentialKind(k) + " " + k.Id
}

func tokenRevokeCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "revoke ID", Short: "Revoke one token or login",
		Args: clibase.RequireArgCount(1, 1, "the ID of one token or login"),
		Long: `Revoke one token or login immediately. The user's other tokens and logins stay valid. To find the ID,
run "llmos token ls". You can also pass the token itself instead of its ID.

Nodes that have joined with a revoked token stay in the cluster. To revoke a node, run
"llmos nodes rm NODE --revoke".

To revoke all access of a user, run "llmos user revoke".`,
		Example: "  llmos token revoke u-1f0c9a7be2d4"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if args[0] == "" { // an empty ID would revoke the caller's own login
			return clibase.InvalidInputf("the token ID is empty").Hint("to list the IDs, run: llmos token ls")
		}
		id := args[0]
		if token, err := transport.ParseToken(id); err == nil {
			id = token.ID
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).RevokeCredential(ctx, &pb.RevokeCredentialRequest{Id: id})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { a.Printf("Revoked %s.\n", describeCredential(resp.Credential)) })
		})
	}
	return cmd
}
