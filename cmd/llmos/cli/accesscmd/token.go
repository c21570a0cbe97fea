package accesscmd

import (
	"context"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobspec"
	"llmos/transport"
)

const maxLongTokenTTL = 366 * 24 * time.Hour // for tokens created with --for or --reusable

// tokenFlags holds the flags of `llmos token create`.
type tokenFlags struct {
	role, name, queue, ttl string
	quiet, expireLogin     bool
	reusable, ephemeral    bool
	labels, queues         []string
}

func (f *tokenFlags) parseTTL(limit time.Duration) (int64, error) {
	d, err := time.ParseDuration(f.ttl)
	ms := d.Milliseconds()
	if err != nil {
		ms, err = jobspec.ParseDuration(f.ttl) // also accepts days
	}
	if err != nil || ms <= 0 || ms > limit.Milliseconds() {
		return 0, clibase.InvalidInputf("invalid --ttl %s", f.ttl).Hint("use a duration greater than 0 and at most %gh", limit.Hours())
	}
	return ms, nil
}

// nodeQueues returns the queues to which an agent token limits its nodes. An empty name is kept, so
// that the server rejects the name instead of creating a token without a limit.
func (f *tokenFlags) nodeQueues() []string {
	if len(f.queues) == 0 || f.role != "agent" {
		return nil
	}
	return strings.Split(strings.Join(f.queues, ","), ",")
}

// buildRequest builds the request for a join token. With --for, the token is bound to a user name.
// Otherwise it admits one server or agent.
func (f *tokenFlags) buildRequest() (*pb.CreateJoinTokenRequest, error) {
	switch {
	case f.reusable:
		return f.buildReusableRequest()
	case f.ephemeral:
		return nil, clibase.InvalidInputf("--ephemeral cannot be used without --reusable").Hint("add --reusable")
	case len(f.labels) > 0:
		return nil, clibase.InvalidInputf("--label cannot be used without --reusable").
			Hint("add --reusable, or pass --label to llmos agent")
	}
	if f.name == "" {
		if _, err := auth.ParseRole(f.role); err == nil || f.role == "user" {
			return nil, clibase.InvalidInputf("a user token must name its user and the user's role").At("--for", 0).
				Hint("use --for NAME --role member --queue QUEUE; for an administrator, use --for NAME --role admin")
		}
		member, err := transport.ParseRole(f.role)
		if err != nil {
			return nil, clibase.InvalidInputf("%w", err).At("--role", 0)
		}
		ms, err := f.parseTTL(limits.JoinTokenMS * time.Millisecond)
		if err == nil && f.queue != "" && member != pb.MemberRole_MEMBER_ROLE_AGENT {
			err = clibase.InvalidInputf("a queue can be set only for an agent token, or for a token that names a user with --for").Hint("for example: llmos token create --for NAME --role member --queue %s", f.queue).At("--queue", 0)
		}
		if err == nil && f.expireLogin {
			err = clibase.InvalidInputf("--expire-login cannot be used without --for").Hint("add --for NAME")
		}
		return &pb.CreateJoinTokenRequest{Role: member, TtlMs: ms, NodeQueues: f.nodeQueues()}, err
	}
	req := &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_USER, Person: f.name, Queue: f.queue, ExpireLogin: f.expireLogin}
	var err error
	if f.role == "" || f.role == "user" {
		if f.queue != "" {
			return nil, clibase.InvalidInputf("--queue cannot be used without a role to grant in the queue").Hint("add --role viewer, --role member or --role operator")
		}
	} else {
		if req.AccessRole, err = auth.ParseRole(f.role); err != nil {
			return nil, clibase.ErrorAtField(err, "--role")
		}
		if req.Queue = auth.DefaultQueueForRole(req.AccessRole, f.queue); req.Queue == "" {
			return nil, clibase.InvalidInputf("a queue is required to grant %s the %s role", f.name, f.role).Hint("add --queue QUEUE, or --queue / for all queues").At("--queue", 0)
		}
	}
	req.TtlMs, err = f.parseTTL(maxLongTokenTTL)
	return req, err
}

// buildReusableRequest builds the request for a token that admits any number of agents.
func (f *tokenFlags) buildReusableRequest() (*pb.CreateJoinTokenRequest, error) {
	if f.role != "agent" || f.name != "" || f.expireLogin {
		return nil, clibase.InvalidInputf("--reusable is valid only for an agent token").
			Hint("use --role agent without --for and --expire-login")
	}
	labels, err := daemonconfig.ParseLabels(f.labels)
	if err != nil {
		return nil, err
	}
	ms, err := f.parseTTL(maxLongTokenTTL)
	return &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_AGENT, TtlMs: ms, NodeQueues: f.nodeQueues(), Reusable: &pb.NodePresets{Labels: labels, Ephemeral: f.ephemeral}}, err
}

// TokenCommand returns the `llmos token` command.
func TokenCommand(a *clibase.App) *cobra.Command {
	return clibase.NewParentCommand("token", "Create, list and revoke tokens for servers, agents and users", tokenCreateCommand(a), tokenListCommand(a), tokenRevokeCommand(a))
}

func tokenCreateCommand(a *clibase.App) *cobra.Command {
	o := &tokenFlags{}
	cmd := &cobra.Command{
		Use: "create", Short: "Create a join token for a server, agent or user", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Create a join token. A join token lets one server, agent or user join the cluster once. The token
also identifies the cluster's certificate authority (CA), so the new member can verify the cluster.
The command prints the token to standard output and usage instructions to standard error.

With --reusable, any number of agents can join with the token until it expires or you revoke it.
Each of those nodes gets the labels from --label, and the agent cannot override them. With
--ephemeral, llmos also removes each of those nodes after it has been unreachable for the time in
the setting scheduler.ephemeral_retention.

With --queue, a node that joins with an agent token receives only the tasks, secrets and data of
those queues and their child queues. The agent cannot remove the limit.

A user's token needs --for, which names the user or service account. Then --role sets that account's
RBAC role. A user passes the token to "llmos login" once. A script can skip the login by setting the
token in the environment variable LLMOS_TOKEN, and can reuse the token until it expires.

A login stays valid after its token has expired, unless you set --expire-login. If you are not an
administrator, the token grants at most the member role in the queues that you operate.

To create an API key for the model gateway, see "llmos key create".`,
		Example: "  llmos token create --role agent\n  llmos token create --role agent --reusable --ephemeral --label capacity=spot\n  llmos token create --role agent --reusable --queue vision\n  llmos token create --for bob --role member --queue vision\n  llmos token create --for ci --role member --queue vision --ttl 90d\n  TOKEN=$(llmos token create --role server --quiet)",
	}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringVar(&o.role, "role", "agent",
		"create the token for this `ROLE`: server or agent; with --for, one of viewer, member, operator, admin or gateway")
	cmd.Flags().StringVar(&o.name, "for", "", "create the token for the user or service account `NAME`")
	cmd.Flags().StringArrayVar(&o.queues, "queue", nil, "for an agent token, limit the nodes to `QUEUE` and its child queues (repeatable); with --for, grant --role in that queue, where / means all queues")
	cmd.Flags().StringVar(&o.ttl, "ttl", "1h", "make the token expire after `DURATION`: at most 30d, or 366d with --for or --reusable; --reusable changes the default to 90d")
	cmd.Flags().StringVar(&o.ttl, "expires", "1h", "make the token expire after `DURATION`; an alias of --ttl")
	cmd.Flags().BoolVar(&o.reusable, "reusable", false, "let any number of agents join with the token")
	cmd.Flags().StringArrayVar(&o.labels, "label", nil, "with --reusable, set the label `NAME=VALUE` on every node that joins with the token (repeatable)")
	cmd.Flags().BoolVar(&o.ephemeral, "ephemeral", false, "with --reusable, remove the token's nodes automatically when they stay unreachable")
	cmd.Flags().BoolVar(&o.expireLogin, "expire-login", false, "with --for, end the user's login when the token expires")
	cmd.Flags().BoolVarP(&o.quiet, "quiet", "q", false, "print only the token")
	roles := []string{"server", "agent", "viewer", "member", "operator", "admin", "gateway"}
	_ = cmd.RegisterFlagCompletionFunc("role", cobra.FixedCompletions(roles, cobra.ShellCompDirectiveNoFileComp))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if o.name != "" && !cmd.Flags().Changed("role") {
			o.role = ""
		}
		if len(o.queues) > 0 {
			o.queue = o.queues[len(o.queues)-1] // a user's role has one queue
		}
		switch ttl, expires := cmd.Flags().Changed("ttl"), cmd.Flags().Changed("expires"); {
		case ttl && expires:
			return clibase.InvalidInputf("--expires is an alias of --ttl").Hint("use only one of the two flags")
		case o.reusable && !ttl && !expires:
			o.ttl = "90d"
		}
		return createToken(a, cmd, &c, &output, o)
	}
	return cmd
}

// createToken creates a join token with the user's credentials and prints it.
func createToken(a *clibase.App, cmd *cobra.Command, c *clibase.ConnectionFlags, output *clibase.OutputFormat, o *tokenFlags) error {
	req, err := o.buildRequest()
	if err != nil {
		return err
	}
	return a.WithSession(cmd, c, func(ctx context.Context, s *clibase.Session) error {
		return requestToken(ctx, a, s.Client, req, output, o)
	})
}

// createTokenAsServer creates a join token with the certificate in a server's data directory, which has every permission.
// A user who can read that directory regains access this way when no administrator is left.
func createTokenAsServer(ctx context.Context, a *clibase.App, c *clibase.ConnectionFlags, output *clibase.OutputFormat, o *tokenFlags,
	dataDir string) error {
	creds, err := transport.LoadCredentials(filepath.Join(dataDir, "tls"))
	if err != nil {
		return fault.From(err).At("--as-server", 0).Hint("specify the data directory of a server on this host, and run the command as a user who can read that directory")
	}
	if len(c.Servers) == 0 {
		return clibase.InvalidInputf("--as-server requires a server address").Hint("add the address that the server listens on, such as --server 10.0.0.1:7300").At("--server", 0)
	}
	req, err := o.buildRequest()
	if err != nil {
		return err
	}
	cluster := client.New(c.Servers, func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	})
	defer cluster.Close()
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return requestToken(ctx, a, cluster, req, output, o)
}

// requestToken sends the request for a join token and prints the response.
func requestToken(ctx context.Context, a *clibase.App, cluster *client.Client, req *pb.CreateJoinTokenRequest, output *clibase.OutputFormat, o *tokenFlags) error {
	resp, err := cluster.CreateJoinToken(ctx, req)
	if err != nil {
		return err
	}
	a.PrintWarnings(resp.Warnings)
	return a.PrintResult(output, resp, func() { showToken(a, resp, o, cluster.Servers()) })
}

func showToken(a *clibase.App, resp *pb.CreateJoinTokenResponse, o *tokenFlags, servers []string) {
	a.Printf("%s\n", resp.Token)
	if o.quiet {
		return
	}
	server := "HOST:PORT"
	if len(servers) > 0 {
		server = servers[0]
	}
	until := a.FormatDateTime(resp.ExpiresMs)
	if o.name != "" {
		a.EprintData("this token is valid for %s until %s; use it in one of these ways:\n  to log in:    llmos login TOKEN --server %s\n  in a script:  LLMOS_TOKEN=TOKEN LLMOS_SERVER=%s llmos ps\n", o.name, until, server, server)
		return
	}
	use := "llmos " + o.role + " --join " + server + " --token-file FILE"
	who := "one " + o.role
	if o.reusable {
		who = "any number of agents"
	}
	if len(resp.NodeQueues) > 0 {
		a.Eprintf("nodes that join with this token are limited to these queues and their child queues: %s\n", strings.Join(resp.NodeQueues, ", "))
	}
	a.EprintData("this token lets %s join the cluster until %s; "+
		"to use the token, save the token in a file on the new host and run:\n  %s\n", who, until, use)
}
