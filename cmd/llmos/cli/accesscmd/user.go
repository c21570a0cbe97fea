package accesscmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/auth"
)

// UserCommand returns the `llmos user` command.
func UserCommand(a *clibase.App) *cobra.Command {
	return clibase.NewParentCommand("user", "Manage users and their roles", userListCommand(a), userRoleCommand(a), userAccountCommand(a), userRevokeCommand(a), userAddCommand(a))
}

func userListCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List users and service accounts with their roles", Args: clibase.RequireArgCount(0, 0, "no arguments"), Example: "  llmos user ls"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).ListPeople(ctx, &pb.ListPeopleRequest{})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showUsers(a, resp) })
		})
	}
	return cmd
}

func showUsers(a *clibase.App, resp *pb.ListPeopleResponse) {
	w := tabwriter.NewWriter(a.Out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	row := func(cells ...string) { _, _ = w.Write([]byte(strings.Join(cells, "\t") + "\n")) }
	row("NAME", "JOBS", "TOKENS", "KEYS", "DESTINATIONS", "SINCE", "ROLES")
	inherited := 0
	for _, v := range resp.People {
		name := v.Person.Name
		if v.Person.Id == resp.Caller {
			name += " (you)"
		}
		roles := formatUserRoles(v)
		if v.Person.Account != "" {
			roles += "; Unix account " + v.Person.Account
		}
		counts := v.Delegates
		jobs := v.Jobs + counts["cron_run"]
		tokens := counts["credential"] + counts["created_credential"]
		keys := counts["api_key"] + counts["personal_key"] + counts["service_key"]
		row(name, fmt.Sprint(jobs), fmt.Sprint(tokens), fmt.Sprint(keys), fmt.Sprint(counts["destination"]), formatDate(a, v.Person.CreatedMs), roles)
		if v.Person.Inherited {
			inherited++
		}
	}
	if inherited > 0 {
		a.Eprintf("users who are administrators only because they have no assigned role: %d; to assign a role, run: llmos user role NAME ROLE --queue QUEUE\n", inherited)
	}
	if resp.Open {
		a.Eprintf("old user certificates that are not listed here also have administrator access; to reject those certificates, run: llmos access close\n")
	}
}

func formatDate(a *clibase.App, ms int64) string {
	return time.UnixMilli(ms).In(a.Location).Format(time.DateOnly)
}

func formatUserRoles(v *pb.PersonView) string {
	if v.Person.RevokedMs > 0 {
		return "revoked"
	}
	var out []string
	for _, g := range v.Roles {
		out = append(out, auth.FormatGrant(g))
	}
	if len(out) == 0 {
		return "none"
	}
	return strings.Join(out, ", ")
}

const userRoleLong = `Set a user's role in a queue. The role also applies to the queue's child queues, and replaces the
user's previous role in that queue. NAME is a user name from "llmos user ls", or a user ID.

Roles:
  viewer    Can view jobs, logs, pending reasons and usage, and can list artifacts.
  member    Has viewer permissions, and can submit jobs, manage their own jobs, and push and pull artifacts.
  operator  Has member permissions, and can manage all jobs, change child queues, and add members and viewers.
            An operator of the root queue (/) can also manage nodes.
  admin     Can manage the whole cluster, including users, servers, backups and upgrades.
  gateway   Can route requests to services. Use this role for "llmos gateway".
  none      Removes the user's role in the queue.

The admin and gateway roles always apply to the whole cluster.`

func userRoleCommand(a *clibase.App) *cobra.Command {
	var queue, name string
	var giveUp bool
	cmd := &cobra.Command{Use: "role NAME [ROLE]", Short: "Set a user's role, or rename a user", Long: userRoleLong, Args: clibase.RequireArgCount(1, 2, "a user name and a role"),
		Example: "  llmos user role bob member --queue vision\n  llmos user role bob none --queue vision\n  llmos user role u-1f0c9a7be2d4 admin --name ann"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringVar(&queue, "queue", "", "grant the role in `QUEUE` and its child queues; / means all queues")
	cmd.Flags().StringVar(&name, "name", "", "rename the user to `NAME`")
	addGiveUpAdminFlag(cmd, &giveUp)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		change := &pb.SetRole{Person: args[0], Name: name, Queue: queue}
		if len(args) == 2 {
			role, err := auth.ParseRole(args[1])
			if err != nil {
				return err
			}
			if change.Role, change.Queue = role, auth.DefaultQueueForRole(role, queue); change.Queue == "" {
				return clibase.InvalidInputf("a queue is required to grant %s the %s role", args[0], args[1]).Hint("add --queue QUEUE, or --queue / for all queues").At("--queue", 0)
			}
		} else if name == "" || queue != "" {
			return clibase.InvalidInputf("no role was specified").Hint("for example: llmos user role %s member --queue vision", args[0])
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).SetRole(ctx, &pb.SetRoleRequest{Change: change, GiveUpAdmin: giveUp})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showAccessChanges(a, resp) })
		})
	}
	return cmd
}

func userAccountCommand(a *clibase.App) *cobra.Command {
	var remove bool
	cmd := &cobra.Command{Use: "account NAME [ACCOUNT]", Short: "Map a user to a Unix account on the nodes", Args: clibase.RequireArgCount(1, 2, "a user name and a Unix account"),
		Long: `Map a user to their own Unix account. Jobs that the user submits afterwards run as that account, and
use its home directory. Other members can no longer select the account, even if a queue's run_as
lists it.

The account must exist on every node that runs the user's jobs. You must be an administrator.`,
		Example: "  llmos user account ann@example.org ann\n  llmos user account ann@example.org --remove"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().BoolVar(&remove, "remove", false, "remove the user's mapping, so that new jobs run as the node's default Unix user")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		account := strings.Join(args[1:], "")
		if remove == (account != "") {
			return clibase.InvalidInputf("specify either a Unix account or --remove").Hint("to map the user to an account, run: llmos user account %s ACCOUNT", args[0])
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).SetRole(ctx, &pb.SetRoleRequest{Change: &pb.SetRole{Person: args[0], Account: &account}})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showAccessChanges(a, resp) })
		})
	}
	return cmd
}

func addGiveUpAdminFlag(cmd *cobra.Command, giveUp *bool) {
	cmd.Flags().BoolVar(giveUp, "give-up-admin", false, "apply the change even if it removes your own admin role")
}

func userRevokeCommand(a *clibase.App) *cobra.Command {
	var stop, created bool
	cmd := &cobra.Command{Use: "revoke NAME", Short: "Revoke a user's access immediately",
		Args: clibase.RequireArgCount(1, 1, "one user name"),
		Long: `Revoke all certificates and tokens of a user or service account. The user's open shells, port
forwards and log streams close within one second. The user's jobs keep running unless you set
--stop-jobs.

The command lists the tokens and API keys that the user created for others, and the logins that were
made with those tokens. The user may have kept copies. To revoke those too, set --revoke-created.`,
		Example: "  llmos user revoke bob\n  llmos user revoke ci --stop-jobs"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().BoolVar(&stop, "stop-jobs", false, "also stop the user's jobs")
	cmd.Flags().BoolVar(&created, "revoke-created", false, "also revoke the tokens and API keys that the user created, the logins made with those tokens and the service keys of the user's jobs, and delete the user's notification destinations")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).RevokeAccess(ctx, &pb.RevokeAccessRequest{Person: args[0], StopJobs: stop, RevokeCreated: created})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() {
				a.Printf("revoked all access for %s\n", resp.Name)
				if len(resp.Stopped) > 0 {
					a.Printf("stopped jobs: %s\n", strings.Join(resp.Stopped, ", "))
				}
				if resp.Running > 0 {
					a.Eprintf("the user still has %s; to stop the user's jobs, repeat the command with --stop-jobs\n", humanize.Plural(int(resp.Running), "unfinished job"))
				}
				if names := strings.Join(resp.Destinations, ", "); names != "" && created {
					a.Printf("deleted notification destinations: %s\n", names)
				} else if names != "" {
					a.Printf("paused notification destinations: %s\n", names)
				}
				showCreatedByUser(a, resp, created)
			})
		})
	}
	return cmd
}

// showCreatedByUser prints the credentials and API keys that a revoked user created.
func showCreatedByUser(a *clibase.App, resp *pb.RevokeAccessResponse, revoked bool) {
	if len(resp.CreatedCredentials)+len(resp.CreatedKeys) == 0 {
		return
	}
	if revoked {
		a.Printf("Also revoked these credentials that %s created:\n", resp.Name)
	} else {
		a.Printf("These credentials that %s created are still valid. To revoke them, repeat the command with --revoke-created.\n", resp.Name)
	}
	for _, k := range resp.CreatedCredentials {
		a.Printf("  %s %s of %s\n", credentialKind(k), k.Id, credentialHolder(k))
	}
	for _, id := range resp.CreatedKeys {
		a.Printf("  API key %s\n", id)
	}
	var holders []string
	for _, k := range resp.CreatedCredentials {
		if k.Person != "" && k.Limit == nil { // a limited credential cannot create others
			holders = append(holders, k.Person)
		}
	}
	if revoked && len(holders) > 0 {
		a.Printf("Tokens and API keys that were created as %s stay valid. To review them, run llmos token ls and llmos key ls.\n", strings.Join(slices.Compact(holders), ", "))
	}
}

// userAddCommand returns the `llmos user add` command.
func userAddCommand(a *clibase.App) *cobra.Command {
	o, dir := &tokenFlags{}, ""
	cmd := &cobra.Command{Use: "add NAME", Short: "Add a user and print a login token",
		Args: clibase.RequireArgCount(1, 1, "one user name"),
		Long: `Add a user with a role, and print the token that the user passes to "llmos login".

If the cluster has no administrator left, run this command on a server host with --as-server and
--server. The command then authenticates with the server's certificate, which has all permissions.
You need read access to the server's data directory.`,
		Example: "  llmos user add bob --role member --queue vision\n  sudo llmos user add ann --role admin --as-server /var/lib/llmos/server --server 10.0.0.1:7300"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringVar(&o.role, "role", "", "grant the user this `ROLE`: viewer, member, operator, admin or gateway")
	cmd.Flags().StringVar(&o.queue, "queue", "", "grant the role in `QUEUE` and its child queues; / means all queues")
	cmd.Flags().StringVar(&o.ttl, "ttl", "1h", "make the login token expire after `DURATION`, at most 366d")
	cmd.Flags().BoolVar(&o.expireLogin, "expire-login", false, "end the user's login when the token expires")
	cmd.Flags().BoolVarP(&o.quiet, "quiet", "q", false, "print only the token")
	cmd.Flags().StringVar(&dir, "as-server", "", "authenticate with the certificate in a server's data `DIR`, to recover lost administrator access")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o.name = args[0]
		if dir != "" {
			return createTokenAsServer(cmd.Context(), a, &c, &output, o, dir)
		}
		return createToken(a, cmd, &c, &output, o)
	}
	return cmd
}
