package datacmd

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cmdutil"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/registryauth"
)

func secretLoginCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "login REGISTRY", Short: "Store a queue's login for a container registry"}
	cmd.Args = clibase.RequireArgCount(1, 1, "one registry, such as ghcr.io")
	cmd.Example = "  llmos secret login ghcr.io --queue vision --username ada < token.txt"
	cmd.Long = `Store the login with which the jobs of a queue and its child queues pull images from a registry. The
command reads the password or token from standard input.

The login goes into the queue's secret registry-auth, which keeps its logins for other registries.`
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	queue := cmd.Flags().String("queue", "", "store the login for `QUEUE`; / means all queues (default: your own queue)")
	username := cmd.Flags().String("username", "", "log in to the registry as `USER`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		registry := registryauth.Host(args[0])
		if !strings.ContainsAny(registry, ".:") && registry != "localhost" {
			return cmdutil.InvalidInputf("invalid registry %q", args[0]).Hint("use the registry's host, such as ghcr.io or docker.io")
		}
		if *username == "" || strings.Contains(*username, ":") {
			return cmdutil.InvalidInputf("the user name is missing, or contains a colon").Hint("pass the registry's user with --username")
		}
		password, err := readSecretValue(cmd.Context(), a)
		if err != nil {
			return err
		}
		if len(password) == 0 {
			return cmdutil.InvalidInputf("the password is empty").Hint("pass the password or token on standard input")
		}
		entry := registryauth.Entry{Auth: append([]byte(*username+":"), password...)}
		logins := registryauth.File{Auths: map[string]registryauth.Entry{registryauth.Address(registry): entry}}
		req := &pb.SetSecretRequest{Queue: *queue, Name: registryauth.SecretName, Value: logins.Encode(), KeepOtherLogins: true}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewSecretServiceClient(s).SetSecret(ctx, req)
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { a.Printf("stored the login for %s in secret %s\n", registry, req.Name) })
		})
	}
	return cmd
}
