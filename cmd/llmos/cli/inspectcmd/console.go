package inspectcmd

import (
	"cmp"
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/consoleproxy"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const consoleLong = `Serve the web console on this machine, and print a login link for your browser. The console uses
your CLI credentials and runs until you press Ctrl-C.

The login link works once and expires after 10 minutes. The browser stays signed in for 12 hours.

The console listens only on the loopback interface. To use the console from a remote host, forward
its port over SSH:
  ssh -L 7382:127.0.0.1:7382 HOST llmos console`

// ConsoleCommand returns the `llmos console` command.
func ConsoleCommand(a *clibase.App) *cobra.Command {
	listen, readOnly := "", false
	cmd := &cobra.Command{Use: "console", Short: "Open the web console", Long: consoleLong,
		Args:    clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos console\n  llmos console --read-only"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.Flags().StringVar(&listen, "listen", "", "serve the console on this loopback `HOST:PORT` (default: 127.0.0.1:"+consoleproxy.DefaultPort+", or a free port if that port is in use)")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "serve a read-only console that cannot change the cluster or open shells")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return withReachableCluster(cmd.Context(), a, &c, func(s *clibase.Session) error {
			l, err := consoleproxy.ListenLoopback(listen)
			if err != nil {
				return err
			}
			proxy := consoleproxy.New(consoleproxy.Config{Creds: s.Creds, Servers: s.Servers, ReadOnly: readOnly, Now: time.Now})
			a.StopIfOutputFails()
			a.Printf("%s\nOpen this link to sign in to the console. The link works once and expires in 10 minutes. Press Ctrl-C to stop the console.\n", proxy.NewLoginURL(l.Addr()))
			return proxy.Serve(cmd.Context(), l)
		})
	}
	cmd.AddCommand(consoleLinkCommand(a))
	return cmd
}

const (
	consoleLinkLong = `Print a web console login link for a user who does not have the llmos CLI. The link works once and
expires after 10 minutes, unless you set --ttl. The browser stays signed in for 12 hours.

By default, the link signs in as the user "guest", who has read-only access to the whole cluster. To
end all guest sessions, run "llmos user revoke guest".

Use --for to sign in as a named user, so that llmos attributes their actions to that name. An
existing user keeps their roles. A new user requires --role.

By default, the sign-in link contains the network address of an llmos server. If users open the
console through a proxy or by a different hostname, set that URL with --at.`

	maxConsoleLinkTTL = 24 * time.Hour
	consoleLoginTTL   = 12 * time.Hour // how long a login with the link lasts
)

// consoleLinkFlags holds the flags of `llmos console link`.
type consoleLinkFlags struct {
	name, role, queue, baseURL string
	ttl                        time.Duration
}

// consoleLinkCommand returns the `llmos console link` command.
func consoleLinkCommand(a *clibase.App) *cobra.Command {
	o := &consoleLinkFlags{}
	cmd := &cobra.Command{Use: "link", Short: "Create a console login link for a user without the CLI", Long: consoleLinkLong, Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos console link\n  llmos console link --for alice --role member --queue vision\n  llmos console link --at https://llmos.example.com"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.Flags().StringVar(&o.name, "for", "guest", "create the link for the user `NAME`")
	cmd.Flags().StringVar(&o.role, "role", "viewer", "grant the user this `ROLE`: viewer, member, operator or admin; with --for but no --role, the user keeps their current roles")
	cmd.Flags().StringVar(&o.queue, "queue", "/", "grant the role in `QUEUE` and its child queues; / means all queues")
	cmd.Flags().DurationVar(&o.ttl, "ttl", 10*time.Minute, "make the login link expire after `DURATION`, at most 24h")
	cmd.Flags().StringVar(&o.baseURL, "at", "", "base `URL` of the login link, such as https://llmos.example.com (default: the address of the first known server)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("for") && !cmd.Flags().Changed("role") {
			if err := cmdutil.RejectFlags(cmd.Flags(), "without a role to grant in the queue", "add --role viewer, --role member or --role operator", "queue"); err != nil {
				return err
			}
			o.role, o.queue = "", ""
		}
		return withReachableCluster(cmd.Context(), a, &c, func(s *clibase.Session) error {
			to, err := o.resolveBaseURL(s.Servers())
			if err != nil {
				return err
			}
			code, err := o.createLoginCode(cmd.Context(), s)
			if err != nil {
				return err
			}
			a.Printf("%s/#%s\nThis link works once, expires in %s, and signs in to the console as %s.\n", to, code, o.ttl, o.name)
			if clibase.IsLoopbackURL(to.String()) {
				a.Printf("The link works only on this machine. To use an address that other machines can reach, set --at.\n")
			}
			return nil
		})
	}
	return cmd
}

// resolveBaseURL validates --ttl and --at and returns the server URL for the link.
func (f *consoleLinkFlags) resolveBaseURL(servers []string) (*url.URL, error) {
	if f.ttl < time.Second || f.ttl > maxConsoleLinkTTL {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the link's lifetime must be from 1s to %v, not %v", maxConsoleLinkTTL, f.ttl).At("--ttl", 0)
	}
	if f.baseURL == "" && len(servers) > 0 {
		return &url.URL{Scheme: "https", Host: servers[0]}, nil
	}
	to, err := url.Parse(strings.TrimSuffix(f.baseURL, "/"))
	if err != nil || to.Scheme != "https" || to.Host == "" || to.Path != "" || to.RawQuery != "" || to.Fragment != "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid server URL %s", fault.Quoted(f.baseURL)).
			Hint("use the form https://HOST or https://HOST:PORT").At("--at", 0)
	}
	return to, nil
}

// createLoginCode creates the single-use join token that signs the user in.
func (f *consoleLinkFlags) createLoginCode(ctx context.Context, s *clibase.Session) (code string, err error) {
	role := "ACCESS_ROLE_" + strings.ToUpper(cmp.Or(f.role, "unspecified"))
	if pb.AccessRole_value[role] == 0 && f.role != "" {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown role %s", fault.Quoted(f.role)).Hint("use viewer, member, operator or admin").At("--role", 0)
	}
	resp, err := s.CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_USER, Person: f.name, AccessRole: pb.AccessRole(pb.AccessRole_value[role]),
		Queue: f.queue, TtlMs: f.ttl.Milliseconds(), LoginTtlMs: consoleLoginTTL.Milliseconds()})
	return resp.GetToken(), err
}

// withReachableCluster opens a session, checks within the timeout that a server responds, and calls
// do without a timeout.
func withReachableCluster(ctx context.Context, a *clibase.App, c *clibase.ConnectionFlags, do func(*clibase.Session) error) error {
	s, err := a.OpenSession(ctx, c)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	if _, err := s.GetStatus(ctx, &pb.GetStatusRequest{Local: true}); err != nil {
		return s.DiagnoseError(err)
	}
	return do(s)
}
